// Release builds all published artifacts of a version: archives with a static binary, .deb and .rpm
// packages, a container image, the Helm chart, bills of materials, and checksums. Run it with "make
// release" from the repository root. It needs only go and git.
//
// The build is reproducible for a given commit, version and Go toolchain. All timestamps are set to
// the commit time, and no path, owner or file mode comes from the build machine.
//
// This is a separate module, so that its dependencies do not become dependencies of Starling.
package main
