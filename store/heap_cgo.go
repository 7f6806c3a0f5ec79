//go:build cgo

package store

// isEngineOnHeap is false because Pebble allocates memtables and cached blocks with the C
// allocator.
const isEngineOnHeap = false
