"""Tests a restricted ACL user with redis-py: `users.py HOST PORT`. The cluster must have no users.

Checks allowed commands on all shards and denied ones, and prints "ready". The caller then deletes the
user and writes a line to stdin, after which connecting must fail.
"""

import sys

import redis
from redis.cluster import RedisCluster

host, port = sys.argv[1], int(sys.argv[2])
admin = redis.Redis(host=host, port=port, decode_responses=True)
assert admin.acl_setuser(
    "py",
    enabled=True,
    passwords=["+secret"],
    keys=["py:*"],
    categories=["+@read", "+@write", "+@connection", "+@scripting"],
    commands=["+cluster|slots", "+cluster|shards", "+command"],
)
user = admin.acl_getuser("py")
assert user["enabled"] and "~py:*" in user["keys"], user


def connect():
    return RedisCluster(
        host=host, port=port, username="py", password="secret", decode_responses=True
    )


client = connect()
for number in range(100):
    assert client.set(f"py:{number}", number)
    assert client.eval("return redis.call('GET', KEYS[1])", 1, f"py:{number}") == str(number)
for denied_call in [
    lambda: client.set("other", 1),
    lambda: client.config_get("maxmemory"),
]:
    try:
        denied_call()
        sys.exit("a forbidden command was allowed")
    except redis.exceptions.NoPermissionError:
        pass
assert admin.acl_whoami() == "default"
print("ready", flush=True)
sys.stdin.readline()
try:
    connect()
    sys.exit("the deleted user could still authenticate")
except redis.exceptions.RedisClusterException:
    pass
