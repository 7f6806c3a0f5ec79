// Package linear uses a linearizable bucket over HTTP, and has porcupine check the history. It
// serves the simulator and real processes alike, and knows nothing of how Starling decides.
//
// A call with all its retries is one operation, so a retry that is applied a second time shows as a
// violation. One whose outcome stays unknown may take effect at any later time, or never. Versions
// must grow. A value with a TTL may vanish at any moment, but not come back.
package linear
