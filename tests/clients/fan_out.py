"""Tests FUNCTION and SCRIPT commands with redis-py's RedisCluster, which sends them to each leader
in turn: `fan_out.py HOST PORT`. Each round starts and ends with nothing loaded."""

import sys

from redis.cluster import RedisCluster
from redis.exceptions import NoScriptError, ResponseError

ROUNDS = 2
# Enough keys to cover every shard.
KEYS = [f"fan:{number}" for number in range(24)]


def library(version):
    return (
        "#!lua name=py\n"
        "redis.register_function('put', function(keys, args)\n"
        f"  return redis.call('SET', keys[1], args[1] .. ' by {version}')\n"
        "end)\n"
        "redis.register_function{function_name='fetch', callback=function(keys)\n"
        "  return redis.call('GET', keys[1])\n"
        "end, flags={'no-writes'}}\n"
    )


def unanimous(reply):
    """Returns the common value of a per-node reply. Fails if the nodes disagree."""
    [value] = set(reply.values())
    return value


def expect_error(text, call):
    try:
        reply = call()
    except ResponseError as error:
        assert text in str(error), error
        return
    raise AssertionError(f"{reply!r} instead of {text}")


def assert_callable_on_all_shards(client, version):
    for key in KEYS:
        assert client.fcall("put", 1, key, key) == "OK"
        assert client.fcall_ro("fetch", 1, key) == f"{key} by {version}"


def functions(client):
    assert unanimous(client.function_load(library(1))) == "py"
    assert_callable_on_all_shards(client, 1)
    expect_error("Library 'py' already exists", lambda: client.function_load(library(1)))
    expect_error("Library 'py' already exists", lambda: client.function_load(library(2)))
    assert_callable_on_all_shards(client, 1)
    assert unanimous(client.function_load(library(1), replace=True)) == "py"
    assert unanimous(client.function_load(library(2), replace=True)) == "py"
    assert_callable_on_all_shards(client, 2)
    expect_error("Error compiling", lambda: client.function_load("#!lua name=py\nx y", replace=True))
    dump = client.function_dump()
    assert unanimous(client.function_delete("py"))
    expect_error("Library not found", lambda: client.function_delete("py"))
    expect_error("Function not found", lambda: client.fcall("put", 1, KEYS[0], "x"))
    assert unanimous(client.function_restore(dump))
    expect_error("Library py already exists", lambda: client.function_restore(dump))
    assert_callable_on_all_shards(client, 2)
    for _ in range(2):
        assert unanimous(client.function_flush())
    expect_error("Function not found", lambda: client.fcall("put", 1, KEYS[0], "x"))


def scripts(client):
    text = "return redis.call('APPEND', KEYS[1], ARGV[1])"
    digest = client.script_load(text)
    assert client.script_exists(digest, "f" * 40) == [True, False]
    for key in KEYS:
        client.delete(key)
        assert client.evalsha(digest, 1, key, "abc") == 3
    assert client.script_flush()
    assert client.script_exists(digest) == [False]
    try:
        client.evalsha(digest, 1, KEYS[0], "abc")
    except NoScriptError:
        pass
    else:
        raise AssertionError("the script was not flushed")
    registered = client.register_script(text)
    for key in KEYS:
        assert registered(keys=[key], args=["abc"]) == 6
    client.script_flush()


def main():
    client = RedisCluster(host=sys.argv[1], port=int(sys.argv[2]), decode_responses=True)
    client.function_flush()
    for _ in range(ROUNDS):
        functions(client)
        scripts(client)
    print(f"{ROUNDS} rounds", flush=True)


if __name__ == "__main__":
    main()
