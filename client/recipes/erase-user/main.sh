#!/usr/bin/env bash
set -euo pipefail
buckets=${STARLING_ENDPOINT%%,*}/v1/buckets
user=42

curl -fsS --retry 3 -X DELETE "$buckets/carts/keys/$user?conflicts=map"

# One request works only until its timeout. The next one finds the keys that are left.
count=0 page='{}'
until jq -e .complete <<<"$page" >/dev/null; do
  page=$(curl -fsS --retry 3 -X DELETE -G --data-urlencode "prefix=$user/" \
    --data-urlencode "cursor=$(jq -r '.cursor // ""' <<<"$page")" "$buckets/users/keys?conflicts=map&confirm=users")
  count=$((count + $(jq .count <<<"$page")))
done
echo "erased the cart and $count other keys"
