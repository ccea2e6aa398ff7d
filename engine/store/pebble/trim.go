//go:build cgo

package pebble

/*
#include <stdlib.h>
#ifdef __GLIBC__
#include <malloc.h>
#endif

static void trim(void) {
#ifdef __GLIBC__
	malloc_trim(0);
#endif
}
*/
import "C"

// UsesCHeap reports whether Config.MemoryBytes is outside the memory of the Go runtime.
const UsesCHeap = true

// trimHeap returns the free memory of the C heap to the operating system. With cgo, Pebble allocates its
// block cache there. glibc has an arena for each of many threads, and each arena keeps its peak size. So
// without trimming, a cache of 64 MiB occupies up to 270 MiB.
func trimHeap() { C.trim() }
