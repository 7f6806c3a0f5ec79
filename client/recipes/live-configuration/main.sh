#!/usr/bin/env bash
set -euo pipefail
buckets=${STARLING_ENDPOINT%%,*}/v1/buckets

etag='"0"' # No state has this ETag, so the first request returns at once.
while true; do
  response=$(curl -sS --max-time 40 -o shop.json -w '%{http_code} %header{etag}' \
    -H "If-None-Match: $etag" "$buckets/config/keys/shop?conflicts=map&wait=30s") || response=failed
  case $response in
    200*) echo "page size $(jq '.page_size // 20' shop.json)" ;;
    404*) echo "page size 20" ;;
    304*) continue ;;
    *) echo "retrying after $response" >&2 && sleep 1 && continue ;;
  esac
  etag=${response#* }
done
