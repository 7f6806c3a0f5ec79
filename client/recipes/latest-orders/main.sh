#!/usr/bin/env bash
set -euo pipefail
orders=${STARLING_ENDPOINT%%,*}/v1/buckets/orders/keys

day=0
for item in tea milk jam rice figs; do
  day=$((day + 1))
  curl -fsS -X PUT --data "$item" "$orders/ada/2026-03-0${day}T09:00:00Z/o$day?conflicts=lww"
done

list() { curl -fsS --retry 3 -G "$orders?conflicts=lww&prefix=ada/&limit=2&values=true" "$@"; }

latest=$(list -d reverse=true)
jq -r '"latest: " + ([.keys[].value] | join(" "))' <<<"$latest"

older=$(list -d reverse=true --data-urlencode "before=$(jq -r .next <<<"$latest")")
jq -r '"older: " + ([.keys[].value] | join(" "))' <<<"$older"

newer=$(list --data-urlencode "after=$(jq -r '.keys[0].key' <<<"$older")")
jq -r '"newer: " + ([.keys[].value] | reverse | join(" "))' <<<"$newer"

count=0 page='{}'
until jq -e .complete <<<"$page" >/dev/null; do
  page=$(curl -fsS --retry 3 -X DELETE -G "$orders?conflicts=lww&prefix=ada/&confirm=orders" \
    --data-urlencode "cursor=$(jq -r '.cursor // ""' <<<"$page")")
  count=$((count + $(jq .count <<<"$page")))
done
echo "erased $count orders"
