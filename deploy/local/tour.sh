#!/usr/bin/env bash
# Checks the running local cluster with a put and a get at three consistency levels, then
# prints a summary and what to try next. The script deletes its keys, so it can be repeated.
set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
cd "$here/../.."
endpoints=$("$here/cluster.sh" endpoints)
endpoint=${endpoints%%$'\n'*}
if [ -z "$endpoint" ]; then
  echo "tour.sh: there is no local cluster: start one with deploy/local/cluster.sh up" >&2
  exit 1
fi
export STARLING_ENDPOINT=$endpoint

# get_with_retries prints the value of the key named LEVEL, read at that consistency level. It
# retries because a read at level one may reach a replica before the write does.
get_with_retries() { # LEVEL
  for _ in 1 2 3 4; do
    if bin/starling get tour "$1" --consistency "$1" 2>/dev/null; then return; fi
    sleep 0.2
  done
  bin/starling get tour "$1" --consistency "$1"
}

echo
for level in one quorum all; do
  bin/starling put tour $level "written at $level" --consistency $level 2>&1
  value=$(get_with_retries $level)
  echo "  read at consistency $level: $value"
  bin/starling delete tour $level --consistency all >/dev/null 2>&1
done

cat <<TEXT

A cluster of $(grep -c . <<<"$endpoints") nodes is running. Web console: $endpoint/

Try next:
  export STARLING_ENDPOINT=${endpoint#http://}
  bin/starling put demo greeting hello
  bin/starling get demo greeting
  deploy/local/cluster.sh kill 3    # reads and writes continue
  bin/starling status

Walkthrough:      docs/start/getting-started.md
Stop the cluster: deploy/local/cluster.sh down
Delete its data:  deploy/local/cluster.sh wipe
TEXT
