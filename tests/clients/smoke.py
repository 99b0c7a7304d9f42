"""Cluster smoke test for valkey-glide or coredis: `smoke.py LIBRARY HOST PORT`.

Covers keys on all shards, a transaction, a script, a blocking command and a cluster-wide scan.
"""

import asyncio
import sys

library, host, port = sys.argv[1], sys.argv[2], int(sys.argv[3])
KEYS = [f"{library}:{number}".encode() for number in range(300)]
SCRATCH_KEY = f"own:{library}"
PUSH_SCRIPT = "return redis.call('rpush', KEYS[1], ARGV[1])"


async def run_glide():
    import glide

    # glide logs a warning for each script that is not loaded yet.
    glide.Logger.init(glide.LogLevel.ERROR)

    options = glide.GlideClusterClientConfiguration(
        [glide.NodeAddress(host, port)],
        request_timeout=60_000,
        advanced_config=glide.AdvancedGlideClusterClientConfiguration(connection_timeout=60_000),
    )
    client = await glide.GlideClusterClient.create(options)
    await client.mset({key: key for key in KEYS})
    assert await client.mget(KEYS) == KEYS
    transaction = glide.ClusterBatch(is_atomic=True).incr(SCRATCH_KEY).getdel(SCRATCH_KEY)
    assert await client.exec(transaction, raise_on_error=True) == [1, b"1"]
    assert await client.invoke_script(glide.Script(PUSH_SCRIPT), [SCRATCH_KEY], ["job"]) == 1
    assert (await client.blpop([SCRATCH_KEY], 0))[1] == b"job"
    cursor, found = glide.ClusterScanCursor(), set()
    while not cursor.is_finished():
        cursor, keys = await client.scan(cursor, match="glide:*")
        found.update(keys)
    await client.close()
    return found


async def run_coredis():
    import coredis

    async with coredis.RedisCluster(host, port) as client:
        for key in KEYS:
            await client.set(key, key)
            assert await client.get(key) == key
        async with client.pipeline(transaction=True) as transaction:
            replies = [transaction.incr(SCRATCH_KEY), transaction.getdel(SCRATCH_KEY)]
        assert [await reply for reply in replies] == [1, b"1"]
        assert await client.register_script(PUSH_SCRIPT)([SCRATCH_KEY], ["job"]) == 1
        assert (await client.blpop([SCRATCH_KEY], 0))[1] == b"job"
        return {key async for key in client.scan_iter(match="coredis:*")}


print(len(asyncio.run({"glide": run_glide, "coredis": run_coredis}[library]())), "keys")
