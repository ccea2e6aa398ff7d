//go:build !linux

package engine

// yieldThread does nothing on this system.
func yieldThread() {}
