"""A worker that handles every expired session, although it crashes in the middle of its work.

A change feed records each expiry with the session's last value. The worker reads the records
through a consumer group, and after a restart begins with those that it had not acknowledged.

Run: make run   (in another terminal)
     target/python/bin/python examples/expired_sessions.py [host:port]
"""

import time
from collections.abc import Callable
from functools import partial
from typing import TypeVar

from connect import connect, until
from redis import RedisError
from redis.cluster import RedisCluster
from redis.exceptions import RedisClusterException

PREFIX = "example:login:"
STREAM = "example:expired:logins"
LOGGED_OUT = "example:logged-out"
GROUP = "logout"
COUNT = 1000

T = TypeVar("T")


def retry(action: Callable[[], T]) -> T:
    """Repeats an idempotent action during a failover."""
    deadline = time.monotonic() + 60
    while True:
        try:
            return action()
        except (RedisError, RedisClusterException):
            if time.monotonic() > deadline:
                raise
            time.sleep(0.1)


def read(client: RedisCluster, position: str) -> list[tuple[str, dict[str, str]]]:
    """Returns new records for the position `>`, and unacknowledged ones for `0`."""
    replies = client.xreadgroup(GROUP, "worker", {STREAM: position}, count=50, block=50)
    streams = replies.items() if isinstance(replies, dict) else replies or []
    return [record for _, records in streams for record in records]


def work(client: RedisCluster) -> int:
    """Handles one batch, and returns how many users have been logged out so far."""
    for record_id, record in read(client, "0") or read(client, ">"):
        # A record can be handled twice, so the work is idempotent.
        if record["event"] == "expired":
            client.sadd(LOGGED_OUT, record["value"])
        client.xack(STREAM, GROUP, record_id)
    return int(client.scard(LOGGED_OUT))


def main() -> None:
    client = connect()

    def on_any_node(*command: str) -> None:
        retry(lambda: client.execute_command(*command, target_nodes=client.get_random_node()))

    on_any_node("FEED.CREATE", "example-logins", STREAM, "PREFIX", PREFIX, "EVENTS", "expired", "VALUES")
    client.delete(LOGGED_OUT)
    client.xgroup_destroy(STREAM, GROUP)
    client.xgroup_create(STREAM, GROUP, id="$")
    for number in range(COUNT):
        retry(partial(client.set, f"{PREFIX}{number}", f"user{number}", px=100 + number))

    # The first worker receives records, and crashes before it handles them.
    until("a session expires", lambda: retry(lambda: read(client, ">")))
    until("all users are logged out", lambda: retry(lambda: work(client)) == COUNT)
    assert retry(lambda: client.smembers(LOGGED_OUT)) == {f"user{number}" for number in range(COUNT)}

    on_any_node("FEED.DROP", "example-logins")
    retry(lambda: client.delete(STREAM))
    print(f"expired sessions: {COUNT} sessions, {COUNT} logouts, despite a worker crash")


if __name__ == "__main__":
    main()
