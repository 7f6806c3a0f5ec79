//go:build !linux

package memory

func disableHugePages() {}
