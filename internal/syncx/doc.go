// Package syncx has a mutex that works in virtual time, and a parallel loop.
package syncx
