#!/bin/sh
set -e
case $1 in
remove | purge | 0)
  [ ! -d /run/systemd/system ] || systemctl daemon-reload
  echo "The data stays in /var/lib/starling, and the node stays a member until: starling cluster remove"
  ;;
esac
