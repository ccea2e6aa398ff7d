// Package syncx has a mutex that works in virtual time, and a wake-up that never blocks.
package syncx
