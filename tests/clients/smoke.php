<?php
// phpredis version of the cluster smoke test in smoke.py: `smoke.php HOST PORT`.

function assert_equal($found, $expected) {
    if ($found !== $expected) throw new Exception(var_export($found, true));
}

$client = new RedisCluster(null, ["$argv[1]:$argv[2]"]);
$keys = array_map(fn($number) => "php:$number", range(1, 300));
assert_equal($client->mset(array_combine($keys, $keys)), true);
assert_equal($client->mget($keys), $keys);
assert_equal($client->multi()->incr("own:php")->del("own:php")->exec(), [1, 1]);
assert_equal($client->eval("return redis.call('rpush', KEYS[1], ARGV[1])", ["own:php", "job"], 1), 1);
assert_equal($client->blpop(["own:php"], 0), ["own:php", "job"]);
$found = [];
foreach ($client->_masters() as $leader) {
    $cursor = null;
    do {
        $found = array_merge($found, $client->scan($cursor, $leader, "php:*") ?: []);
    } while ($cursor > 0);
}
echo count(array_unique($found)), " keys\n";
