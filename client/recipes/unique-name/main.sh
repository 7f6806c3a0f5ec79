#!/usr/bin/env bash
set -euo pipefail
buckets=${STARLING_ENDPOINT%%,*}/v1/buckets
new_id() { od -An -N16 -tx1 /dev/urandom | tr -d ' '; }

# send BUCKET KEY OPTION... sets $status, $etag and $body, and exits after an unexpected status.
send() {
  : >response
  result=$(curl -sS --retry 3 -o response -w '%{http_code} %header{etag}' "${@:3}" \
    "$buckets/$1/keys/$2?conflicts=linearizable") || exit 1
  status=${result%% *} etag=${result#* } body=$(<response)
  [[ $status =~ 200|204|404|412 ]] || { echo "$body" >&2 && exit 1; }
}

# put BUCKET KEY VALUE CONDITION fails if the condition does not hold.
put() {
  send "$1" "$2" -X PUT --data-raw "$3" -H "$4" -H "Idempotency-Key: $(new_id)"
  [[ $status == 204 ]]
}

# claim USER NAME points the name to the user. It sets $taken if another account has the name.
claim() {
  taken=
  send names "$2"
  local holder=$body condition="If-Match: $etag"

  if [[ $status == 404 ]]; then
    condition='If-None-Match: *'
  elif [[ $holder != "$1" ]] && send accounts "$holder" && [[ $status == 200 ]]; then
    [[ $body != "$2" ]] || { taken=yes && return 1; }
    # A new ETag stops the holder if it is still about to take the name.
    put accounts "$holder" "$body" "If-Match: $etag" || return 1
  fi

  put names "$2" "$1" "$condition"
}

set_name() {
  while send accounts "$1" && [[ $status == 200 ]]; do
    local unchanged="If-Match: $etag"
    if claim "$1" "$2" && put accounts "$1" "$2" "$unchanged"; then
      echo "$1 is now $2" && return
    elif [[ $taken ]]; then
      echo "$1 cannot have $2" && return
    fi
  done
  echo "$1 has no account" >&2 && return 1
}

for user in user-1 user-2 user-3; do
  send accounts $user -X PUT --data ''
done

set_name user-1 ada
set_name user-2 ada

claim user-2 grace # The server of user-2 crashes after this step.
set_name user-3 grace

set_name user-1 lovelace
set_name user-2 ada
