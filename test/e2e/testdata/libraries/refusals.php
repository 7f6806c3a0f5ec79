<?php
// Each refusal must throw an exception, write nothing, and leave the connection usable.
[$host, $port] = explode(':', getenv('REDIS_ADDRESS'));
$redis = new Redis();
$redis->connect($host, (int) $port, 10, null, 0, 10);
$redis->set('kept', 'old');

$large = str_repeat('x', 1200000);
$calls = [
    'ZADD' => fn () => $redis->zAdd('holders', 1, 'me'),
    'HSETNX' => fn () => $redis->hSetNx('lock', 'owner', 'me'),
    'an undeclared key' => fn () => $redis->eval("return redis.call('DEL', 'kept')", ['a'], 1),
    'a large SET' => fn () => $redis->set('kept', $large),
    'a large SET in MULTI' => fn () => $redis->multi()->del('kept')->set('kept', $large)->exec(),
    'ZADD in MULTI' => fn () => $redis->multi()->del('kept')->zAdd('kept', 1, 'me')->exec(),
];

foreach ($calls as $name => $call) {
    try {
        $outcome = 'returned ' . json_encode($call());
    } catch (RedisException $e) {
        $outcome = $e->getMessage();
    }

    $kept = $redis->get('kept');
    if (!str_starts_with($outcome, 'REFUSED ') || $kept !== 'old') {
        echo "$name: $outcome; then GET returned ", json_encode($kept), "\n";
        exit(1);
    }
}
