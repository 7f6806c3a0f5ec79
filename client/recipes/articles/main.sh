#!/usr/bin/env bash
set -euo pipefail
buckets=${STARLING_ENDPOINT%%,*}/v1/buckets

patch() { curl -fsS -o /dev/null -X PATCH --json "$3" "$buckets/$1/keys/$2?conflicts=linearizable"; }

publish() {
  patch articles "${1,,}" "$(jq -cn --arg title "$1" --arg author "$2" --arg created "2026-03-0$3" '
    ({$title, $author, $created, body: "..."} | to_entries | map({op: "set", path: "/\(.key)", value})) +
    ($ARGS.positional | map({op: "add-to-set", path: "/tags", value: .}))' --args "${@:4}")"
}

# transact BUCKET OPERATIONS prints the status, which is 412 if a condition has failed.
transact() { curl -sS -o /dev/null -w '%{http_code}' --json "{\"operations\":$2}" "$buckets/$1/transaction"; }

sign_up() {
  [[ $(transact emails "$(jq -cn --arg user "$1" --arg email "$2" '[
    {op: "put", key: $email, value: $user, if_none_match: "*"},
    {op: "put", bucket: "authors", key: $user, value: {$email} | tojson, if_none_match: "*"}]')") == 200 ]]
}

favorite() {
  [[ $(transact articles "$(jq -cn --arg user "$1" --arg slug "$2" '[
    {op: "patch", key: $slug, patch: [{op: "increment", path: "/favorites", delta: 1}], if_match: "*"},
    {op: "put", bucket: "favorites", key: "\($user)/\($slug)", value: "", if_none_match: "*"}]')") =~ 200|412 ]]
}

sign_up ada ada@example.com
publish Engines ada 1 math
publish Compilers grace 2 code
publish Looms ada 3 math code
publish Graphs edsger 4 math

ask() { curl -fsS --retry 3 --json "$3" "$buckets/$1/indexes/$2?conflicts=linearizable"; }
list() { ask articles "$1/query" "$(jq -c '. + {reverse: true, limit: 2, fields: ["/title"]}' <<<"$2")"; }
show() { jq -r --arg text "$1" '[$text, (.keys[].value | fromjson.title)] | join(" ")'; }

echo "by email: $(curl -fsS "$buckets/emails/keys/ada@example.com")"

newest=$(list newest '{}')
show newest: <<<"$newest"
list newest "$(jq -c '{cursor}' <<<"$newest")" | show older:

list by_author '{"equal":["ada"]}' | show 'by ada:'
list by_tag '{"equal":["code"]}' | show 'on code:'
list by_author '{"equal":[["grace","edsger"]]}' | show feed:
list by_author '{"equal":["ada"],"where":[["/tags","=","code"]]}' | show 'by ada on code:'

ask articles by_tag/count '{"equal":["math"]}' | jq -r '"on math: \(.count)"'

for user in ada grace grace; do favorite $user graphs; done
curl -fsS "$buckets/articles/keys/graphs" | jq -r '"favorites: \(.favorites)"'
