#!/bin/sh
# The Makefile passes this script to go test -race as -toolexec.
#
# Pebble takes the build tag "race" as a request for its own debugging aids. For example, it then
# records a stack trace for every table iterator. The go command cannot clear a tag for one module,
# so this script swaps the file that reads the tag. The race detector itself is unaffected.
# `make check NAME=assertions` runs the store's tests with Pebble's assertions.
case $TOOLEXEC_IMPORTPATH in
github.com/cockroachdb/pebble/v2/internal/buildtags)
  for arg; do
    shift
    case $arg in */race_on.go) arg=${arg%_on.go}_off.go ;; esac
    set -- "$@" "$arg"
  done
  ;;
esac
exec "$@"
