#!/usr/bin/env bash
set -euo pipefail
buckets=http://$STARLING_ENDPOINT/v1/buckets
new_id() { od -An -N16 -tx1 /dev/urandom | tr -d ' '; }
cart=$buckets/carts/keys/ada
edit() { curl -fsS --retry 3 -X PATCH -H "Idempotency-Key: $(new_id)" --data "$1" "$cart"; }

edit '[{"op":"increment","path":"/milk","delta":2}, {"op":"increment","path":"/tea","delta":1}]' >/dev/null
order=$(edit '[{"op":"remove","path":"/tea"}]')
echo "ordered $order"

# Another device adds milk while the order is being placed.
edit '[{"op":"increment","path":"/milk","delta":1}]' >/dev/null

subtract=$(jq 'to_entries | map({op: "increment", path: "/\(.key | gsub("~"; "~0") | gsub("/"; "~1"))", delta: -.value})' <<<"$order")
left=$(edit "$subtract")
echo "left $left"
