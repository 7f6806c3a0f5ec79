#!/usr/bin/env bash
set -euo pipefail
buckets=${STARLING_ENDPOINT%%,*}/v1/buckets
new_id() { od -An -N16 -tx1 /dev/urandom | tr -d ' '; }
session="$buckets/sessions/keys/$(new_id)?conflicts=linearizable"

visit() {
  response=$(curl -sS -w '%{http_code}' "$session")
  case $response in
    *200) user=${response%200} ;;
    *404) echo "signed out" && return ;;
    *) echo "$response" >&2 && return 1 ;;
  esac
  # A 412 means that the user has just signed out.
  curl -sS -o /dev/null -X PUT -H 'If-Match: *' --data-raw "$user" "$session&ttl=30m"
  echo "signed in as $user"
}

curl -fsS -X PUT --data ada "$session&ttl=30m"
visit
curl -fsS --retry 3 -X DELETE "$session"
visit
