#!/usr/bin/env bash
set -euo pipefail
accounts=${STARLING_ENDPOINT%%,*}/v1/buckets/accounts
new_id() { od -An -N16 -tx1 /dev/urandom | tr -d ' '; }

# transact OPERATIONS prints the results, or the reason for a refusal.
transact() {
  curl -sS --retry 3 -o response -H "Idempotency-Key: $(new_id)" --json "{\"operations\":$1}" \
    "$accounts/transaction" && cat response
}

set_name() {
  local account operations result
  account=$(transact "$(jq -cn --arg key "$1" '[{op: "get", $key}]')" | jq -ce '.results[0]')
  if [[ $(jq -r '.value // ""' <<<"$account") == "$2" ]]; then
    echo "$1 is already $2" && return
  fi

  operations=$(jq -c --arg user "$1" --arg name "$2" '[
    {op: "put", bucket: "names", key: $name, value: $user, if_none_match: "*"},
    if .status == 404 then {op: "put", key: $user, value: $name, if_none_match: "*"}
    else {op: "put", key: $user, value: $name, if_match: .etag}, {op: "delete", bucket: "names", key: .value}
    end]' <<<"$account")
  result=$(transact "$operations")

  case $(jq -r 'if .results then "done" else "\(.status) \(.failures[0].index)" end' <<<"$result") in
  done) echo "$1 is now $2" ;;
  '412 0') echo "$1 cannot have $2" ;;
  *) echo "$result" >&2 && return 1 ;;
  esac
}

set_name user-1 ada
set_name user-2 ada
set_name user-2 grace
set_name user-1 lovelace
set_name user-2 ada
