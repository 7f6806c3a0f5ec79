#!/usr/bin/env bash
set -euo pipefail
buckets=${STARLING_ENDPOINT%%,*}/v1/buckets
new_id() { od -An -N16 -tx1 /dev/urandom | tr -d ' '; }

for user in user-1 user-2; do
  status=$(curl -sS --retry 3 -o response.json -w '%{http_code}' -X PUT -H 'If-None-Match: *' \
    -H "Idempotency-Key: $(new_id)" --data "$user" "$buckets/names/keys/ada?conflicts=linearizable")
  case $status in
    204) echo "$user has the name" ;;
    412) echo "$user must choose another" ;;
    *) cat response.json >&2 && exit 1 ;;
  esac
done
