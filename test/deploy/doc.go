// Package deploy tests what is shipped in the way that it is run: the packages under systemd,
// the image, the Compose file, the chart under a real control plane, and upgrades from the
// previous release. It has only tests, which need the build tag "deployment", Linux and other
// programs. docs/contributing/releases.md lists their make targets.
package deploy
