// Package virtualtime runs tests in virtual time. Use it in place of synctest.Test.
//
// In Go 1.26, the race detector crashes when two timers of a bubble fire at once (golang/go#78156).
// On one processor they cannot. Tests in real time keep all processors, because they need them.
package virtualtime
