//go:build !cgo

package store

// isEngineOnHeap is true because Pebble allocates memtables and cached blocks on the Go heap.
const isEngineOnHeap = true
