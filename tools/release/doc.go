// Release builds everything that is published for a version: archives with a static binary,
// .deb and .rpm packages, a container image, the Helm chart, bills of materials, and checksums.
// It runs in the root of the repository, as "make release", and needs only go and git.
//
// The same commit, version and Go toolchain give the same bytes: every time stamp is that of
// the commit, and no path, owner or file mode is taken from the machine.
//
// It is a module of its own, so that its libraries are not among those of Starling.
package main
