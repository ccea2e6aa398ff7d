//go:build !cgo

package pebble

// trimHeap does nothing, because without cgo the block cache is in the Go heap.
func trimHeap() {}
