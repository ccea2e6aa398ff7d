// Package virtualtime runs tests in virtual time. Use it in place of synctest.Test.
//
// In Go 1.26, the race detector crashes when two timers of a synctest bubble fire concurrently
// (golang/go#78156). So in race builds, Test sets GOMAXPROCS to 1. Tests in real time are not
// restricted, because they need all processors.
package virtualtime
