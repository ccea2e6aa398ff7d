// Package syncx has small tools for concurrent code: a mutex that works in virtual time, a wake-up
// that never blocks, concurrent requests to several targets, and the backoff between retries.
package syncx
