// Package syncx has small tools for concurrent code: a mutex that works in virtual time, a wake-up
// that never blocks, and concurrent calls for the elements of a list.
package syncx
