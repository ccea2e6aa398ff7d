// Package syncx has a mutex that works in virtual time.
package syncx
