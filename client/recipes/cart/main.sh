#!/usr/bin/env bash
set -euo pipefail
buckets=${STARLING_ENDPOINT%%,*}/v1/buckets
new_id() { od -An -N16 -tx1 /dev/urandom | tr -d ' '; }
cart="$buckets/carts/keys/ada?conflicts=map"

edit() {
  body=$(curl -sS --fail-with-body --retry 3 -X PATCH -H "Idempotency-Key: $(new_id)" \
    --data "$1" "$cart${2-}") || { echo "$body" >&2; exit 1; }
}

edit '[{"op":"increment","path":"/milk","delta":2}, {"op":"increment","path":"/tea","delta":1}]'
edit '[{"op":"remove","path":"/tea"}]'

# The lock makes a second checkout fail with 412 while this one is running.
lock="$buckets/locks/keys/checkout/ada?conflicts=linearizable"
held=$(curl -fsS -X PUT -H 'If-None-Match: *' --data '' -w '%header{etag}' "$lock&ttl=60s")
trap 'curl -fsS -X DELETE -H "If-Match: $held" "$lock"' EXIT

response=$(curl -fsS --retry 3 -w '\n%header{x-starling-context}' "$cart&sloppy=false")
order=$(head -n 1 <<<"$response")
context=$(tail -n 1 <<<"$response")
echo "ordered $order"

# Another device adds milk while the order is being placed.
edit '[{"op":"increment","path":"/milk","delta":1}]'

# There is no --retry, because a 412 would then not show that nothing was deleted.
status=$(curl -sS -o /dev/null -w '%{http_code}' -X DELETE -H "X-Starling-Context: $context" "$cart&sloppy=false")
if [ "$status" = 412 ]; then
  subtract=$(jq 'to_entries | map({op: "increment", path: "/\(.key | gsub("~"; "~0") | gsub("/"; "~1"))", delta: -.value})' <<<"$order")
  edit "$subtract" '&sloppy=false'
elif [ "$status" != 204 ]; then
  echo "the delete failed with status $status" >&2
  exit 1
fi

left=$(curl -fsS --retry 3 "$cart")
echo "left $left"
