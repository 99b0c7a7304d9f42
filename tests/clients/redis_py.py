"""redis-py smoke test: `redis_py.py cluster|plain HOST PORT [PASSWORD]`.

After the basic checks, it prints "ready" and keeps writing until a line arrives on stdin. The
caller may kill a leader meanwhile. It then verifies every acknowledged write and prints their
number.
"""

import sys
import threading
import time

import redis
from redis.cluster import RedisCluster

STRINGS = 500
COUNTERS = 64
# Generous, so that only a real failure reaches it.
TIMEOUT_SECONDS = 100


def connect(kind, host, port, password=None):
    client_class = RedisCluster if kind == "cluster" else redis.Redis
    return client_class(host=host, port=port, password=password, decode_responses=True, socket_timeout=10)


def strings(client):
    for number in range(STRINGS):
        assert client.set(f"py:string:{number}", f"value {number}") is True
    for number in range(STRINGS):
        assert client.get(f"py:string:{number}") == f"value {number}"
    assert client.get("py:nothing") is None
    assert client.set("py:string:0", "other", nx=True) is None
    assert client.mget("{py}a", "{py}b") == [None, None]
    assert client.mset({"{py}a": "1", "{py}b": "2"}) is True
    assert client.mget("{py}a", "{py}b") == ["1", "2"]


def pipelines(client):
    pipe = client.pipeline(transaction=False)
    for number in range(200):
        pipe.set(f"py:pipe:{number}", number)
    for number in range(200):
        pipe.incrby(f"py:pipe:{number}", 1000)
    replies = pipe.execute()
    assert replies == [True] * 200 + [1000 + number for number in range(200)], replies


def collections(client):
    assert client.hset("py:hash", mapping={"a": 1, "b": "two"}) == 2
    assert client.hincrby("py:hash", "a", 41) == 42
    assert client.hgetall("py:hash") == {"a": "42", "b": "two"}
    assert client.zadd("py:board", {"ann": 3, "bob": 1.5, "cy": 2}) == 3
    assert client.zrange("py:board", 0, -1, withscores=True, desc=True)[0][0] == "ann"
    assert client.zrangebyscore("py:board", 1, 2) == ["bob", "cy"]
    assert client.zscore("py:board", "bob") == 1.5
    assert client.rpush("py:list", *"abc") == 3
    assert client.lrange("py:list", 0, -1) == ["a", "b", "c"]
    assert client.lpop("py:list") == "a"
    assert client.sadd("py:set", "x", "y", "x") == 2
    assert client.smembers("py:set") == {"x", "y"}


def errors(client):
    for invalid_call in (
        lambda: client.incr("py:string:0"),
        lambda: client.hget("py:string:0", "field"),
    ):
        try:
            invalid_call()
        except redis.ResponseError:
            continue
        raise AssertionError("an error was expected")


def expiry(client):
    assert client.set("py:brief", "1", px=50) is True
    assert client.set("py:long", "1", ex=1000) is True
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while client.get("py:brief") is not None:
        assert time.monotonic() < deadline, "the key did not expire"
        time.sleep(0.005)
    assert 0 < client.ttl("py:long") <= 1000
    assert client.persist("py:long") is True
    assert client.ttl("py:long") == -1


def scan(client):
    found = set(client.scan_iter(match="py:string:*", count=100))
    assert found == {f"py:string:{number}" for number in range(STRINGS)}, len(found)


def messages(client):
    subscriber = client.pubsub()
    subscriber.subscribe("py:news")
    assert subscriber.get_message(timeout=TIMEOUT_SECONDS)["type"] == "subscribe"
    for number in range(20):
        client.publish("py:news", number)
        message = subscriber.get_message(timeout=TIMEOUT_SECONDS)
        assert (message["channel"], message["data"]) == ("py:news", str(number)), message
    subscriber.close()


def retry(action):
    """Retries `action` until it succeeds, because commands can fail during a failover."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while True:
        try:
            return action()
        # RedisClusterException, raised while all nodes are down, is not a RedisError.
        except (redis.RedisError, redis.exceptions.RedisClusterException) as error:
            if time.monotonic() > deadline:
                raise
            print(f"retrying after {error!r}", file=sys.stderr)
            time.sleep(0.02)


def write_until_stopped(client):
    stopping = threading.Event()
    threading.Thread(target=lambda: (sys.stdin.readline(), stopping.set()), daemon=True).start()
    written = 0
    increments = [0] * COUNTERS
    print("ready", flush=True)
    last_round = False
    while not last_round:
        last_round = stopping.is_set()
        for number in range(COUNTERS):
            key = f"py:during:{written}"
            assert retry(lambda: client.set(key, f"{key} is here")) is True
            written += 1
            retry(lambda: client.incr(f"py:counter:{number}"))
            increments[number] += 1
    for number in range(written):
        key = f"py:during:{number}"
        assert retry(lambda: client.get(key)) == f"{key} is here", key
    for number, count in enumerate(increments):
        found = int(retry(lambda: client.get(f"py:counter:{number}")))
        assert found >= count, f"counter {number}: {found} of {count}"
    return written + sum(increments)


def main():
    kind, host, port = sys.argv[1], sys.argv[2], int(sys.argv[3])
    client = connect(kind, host, port, *sys.argv[4:])
    for check in (strings, pipelines, collections, errors, expiry, scan, messages):
        check(client)
    acknowledged = write_until_stopped(client)
    print(f"all {acknowledged} acknowledged writes verified", flush=True)


if __name__ == "__main__":
    main()
