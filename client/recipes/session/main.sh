#!/usr/bin/env bash
set -euo pipefail
buckets=${STARLING_ENDPOINT%%,*}/v1/buckets
new_id() { od -An -N16 -tx1 /dev/urandom | tr -d ' '; }
session="$buckets/sessions/keys/$(new_id)?conflicts=linearizable"

visit() {
  patch=$(jq -cn --arg page "$1" '{$page}')
  response=$(curl -sS -w '%{http_code}' -X PATCH -H 'If-Match: *' --json "$patch" "$session&ttl=30m")
  case $response in
    *200) jq -r '"signed in as " + .user' <<<"${response%200}" ;;
    *412) echo "signed out" ;;
    *) echo "$response" >&2 && return 1 ;;
  esac
}

curl -fsS -X PUT --json '{"user":"ada"}' "$session&ttl=30m"
visit /cart
curl -fsS --retry 3 -X DELETE "$session"
visit /cart
