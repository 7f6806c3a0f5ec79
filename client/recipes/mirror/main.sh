#!/usr/bin/env bash
set -euo pipefail
buckets=${STARLING_ENDPOINT%%,*}/v1/buckets

field() { jq -j "$1" <<<"$event"; }
file() { field '"mirror/\(.key // .key_base64 | @uri).value"'; }

touch cursor
while true; do
  while read -r event; do
    case $(field '.error.type // .type') in
      snapshot_start) rm -rf mirror && mkdir mirror ;;
      put) field 'if .encoding == "base64" then .value else .value | @base64 end' | base64 -d >"$(file)" ;;
      delete) rm -f "$(file)" ;;
      checkpoint) field .cursor >cursor.new && mv cursor.new cursor ;;
      /problems/cursor-expired) : >cursor ;;
      /problems/*) echo "$event" >&2 ;;
    esac
  done < <(curl -sSN --speed-time 20 -w '\n' "$buckets/prices/changes?conflicts=lww&since=$(cat cursor)")
  sleep 1
done
