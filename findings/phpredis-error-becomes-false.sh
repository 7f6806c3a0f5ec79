#!/usr/bin/env bash
# phpredis 5.3.7 returns false for an error that begins with ERR, and throws for most other errors.
#
# Seen: SET NX returns false both if the key exists and if the server rejects the command with ERR.
# There is no exception or warning. An error with an unknown first word throws a RedisException.
# A guess would be: every error throws, or at least differs from an ordinary result.
# So: a server must not begin an error with ERR if PHP applications need to notice it.
#
# This script uses Debian 12's packages php-cli, php-redis and redis-server.
set -euo pipefail
dir=$(mktemp -d)
cd "$dir"
redis-server --port 0 --unixsocket "$dir/socket" --save '' --rename-command SETNX '' >log &
server=$!
trap 'kill "$server"; rm -rf "$dir"' EXIT
until [ -S socket ]; do
  kill -0 "$server"
  sleep 0.1
done

php <<'EOF'
<?php
$redis = new Redis();
$redis->connect(getcwd() . '/socket');
echo 'phpredis ', phpversion('redis'), "\n";

$redis->set('taken', 'other');
$taken = $redis->set('taken', 'me', ['nx']);
echo 'the key exists: ', json_encode($taken), "\n";

$rejected = $redis->setNx('free', 'me');
echo 'the command is unknown: ', json_encode($rejected), "\n";

try {
    $redis->eval("return redis.error_reply('OTHER first word')");
} catch (RedisException $e) {
    echo 'exception: ', $e->getMessage(), "\n";
    exit($taken === false && $rejected === false ? 0 : 1);
}
exit(1);
EOF
