#!/usr/bin/env bash
set -euo pipefail
buckets=${STARLING_ENDPOINT%%,*}/v1/buckets
counter=$buckets/views/keys/home

for event in view-1 view-2 view-1; do
  body=$(curl -sS --fail-with-body --retry 3 -H "Idempotency-Key: $event" \
    --json '{"delta":1}' "$counter/add?conflicts=counter") || { echo "$body" >&2; exit 1; }
done
count=$(curl -fsS "$counter?conflicts=counter")
echo "$count views"
