#!/usr/bin/env bash
set -euo pipefail
buckets=${STARLING_ENDPOINT%%,*}/v1/buckets
new_id() { od -An -N16 -tx1 /dev/urandom | tr -d ' '; }
me="{\"owner\":\"$HOSTNAME:$$\",\"id\":\"$(new_id)\"}"
lock="$buckets/locks/keys/scheduler?conflicts=linearizable"

condition='If-None-Match: *'
while true; do
  if lease=$(curl -fs --max-time 2 -X PUT -H "$condition" --json "$me" \
    -w '%header{etag} %header{starling-fence}' "$lock&ttl=10s"); then
    condition="If-Match: ${lease% *}"
    echo "leading with fence ${lease#* }" # This work must end within 5 seconds.
  else
    condition='If-None-Match: *'
  fi
  sleep 1
done
