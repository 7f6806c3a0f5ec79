package disk

import "golang.org/x/sys/unix"

var _ volatileFS = privateFS{}

func (privateFS) isInMemory(dir string) bool {
	var stat unix.Statfs_t
	if unix.Statfs(dir, &stat) != nil {
		return false
	}

	kind := uint32(stat.Type) // the field is signed, and has 32 bits on some architectures
	return kind == unix.TMPFS_MAGIC || kind == unix.RAMFS_MAGIC
}
