//go:build !cgo

package pebble

// UsesCHeap reports whether Config.MemoryBytes is outside the memory of the Go runtime.
const UsesCHeap = false

// trimHeap does nothing, because without cgo the block cache is in the Go heap.
func trimHeap() {}
