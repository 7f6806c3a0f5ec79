#!/bin/sh
set -e
getent group starling >/dev/null || groupadd --system starling
getent passwd starling >/dev/null ||
  useradd --system --gid starling --home-dir /var/lib/starling --no-create-home --shell /usr/sbin/nologin starling
