"""Consumer groups with XAUTOCLAIM during failovers: `failover_groups.py HOST PORT`.

Follows the test protocol that rounds.js describes.

A producer adds numbers and retries if a reply is lost. Three consumers read them and claim entries
that stay unacknowledged, for example because an XREADGROUP reply was lost. One transaction stores
a number and acknowledges its entry. At the end, every number must be stored, and no entry may be
pending or unread.
"""

import sys
import threading
import time

import redis
from redis.cluster import RedisCluster

STREAM = "{failover:groups}"
STORED = "{failover:groups}:seen"
GROUP = "group"
CONSUMERS = 3
IDLE_MS = 300
# Generous, so that only a real failure reaches it.
TIMEOUT_SECONDS = 100


def connect():
    host, port = sys.argv[1], int(sys.argv[2])
    return RedisCluster(host=host, port=port, decode_responses=True, socket_timeout=10)


def retry(action):
    """Retries `action` until it succeeds, because commands can fail during a failover."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while True:
        try:
            return action()
        except redis.RedisError as error:
            if time.monotonic() > deadline:
                raise
            print(f"retrying after {error!r}", file=sys.stderr)
            time.sleep(0.02)


def until(description, condition):
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting until {description}"
        time.sleep(0.01)


class Workload:
    def __init__(self):
        self.stopping = threading.Event()
        self.finished = threading.Event()
        self.failures = []
        self.produced = 0
        # Each consumer thread updates only its own element.
        self.consumed = [0] * CONSUMERS
        self.claimed = [0] * CONSUMERS

    def produce(self):
        client = connect()
        while not self.stopping.is_set():
            number = self.produced
            retry(lambda: client.xadd(STREAM, {"number": number}))
            self.produced += 1
            # Limit the backlog, so that consumers are working on recent entries during a failover.
            until("consumers keep up", lambda: self.produced - sum(self.consumed) < 200)

    def consume(self, number):
        client = connect()
        while not self.finished.is_set():
            for entry, fields in self.fetch(client, number):
                retry(lambda: self.store(client, entry, fields["number"]))
                self.consumed[number] += 1

    def fetch(self, client, number):
        name = f"consumer {number}"
        claim = retry(
            lambda: client.xautoclaim(STREAM, GROUP, name, IDLE_MS, "0-0", count=20)
        )
        self.claimed[number] += len(claim[1])
        if claim[1]:
            return claim[1]
        replies = retry(
            lambda: client.xreadgroup(GROUP, name, {STREAM: ">"}, count=20, block=100)
        )
        pairs = replies.items() if isinstance(replies, dict) else replies or []
        return [entry for _, entries in pairs for entry in entries]

    @staticmethod
    def store(client, entry, number):
        transaction = client.pipeline(transaction=True)
        transaction.sadd(STORED, number)
        transaction.xack(STREAM, GROUP, entry)
        transaction.execute()

    def start(self, target, *arguments):
        def run():
            try:
                target(*arguments)
            except Exception as error:
                self.failures.append(error)

        thread = threading.Thread(target=run, daemon=True)
        thread.start()
        return thread

    def wait_for_more(self, number):
        goal = sum(self.consumed) + number
        until("more entries are consumed", lambda: sum(self.consumed) >= goal or self.failures)
        assert not self.failures, self.failures


def create_group(client):
    try:
        client.xgroup_create(STREAM, GROUP, id="0", mkstream=True)
    except redis.ResponseError as error:
        if not str(error).startswith("BUSYGROUP"):
            raise


def main():
    client = connect()
    retry(lambda: client.delete(STREAM, STORED))
    retry(lambda: create_group(client))
    workload = Workload()
    producer = workload.start(workload.produce)
    consumers = [workload.start(workload.consume, index) for index in range(CONSUMERS)]
    print("ready", flush=True)
    while sys.stdin.readline() == "round\n":
        workload.wait_for_more(50)
        print("busy", flush=True)
    workload.stopping.set()
    producer.join()

    def group():
        return retry(lambda: client.xinfo_groups(STREAM))[0]

    def is_drained():
        state = group()
        return workload.failures or (state["lag"] == 0 and state["pending"] == 0)

    until("the stream is drained", is_drained)
    workload.finished.set()
    for consumer in consumers:
        consumer.join()
    assert not workload.failures, workload.failures
    stored = retry(lambda: client.smembers(STORED))
    expected = {str(number) for number in range(workload.produced)}
    assert stored == expected, (expected - stored, stored - expected)
    print(f"{workload.produced} entries, none lost; {sum(workload.claimed)} claimed", flush=True)


if __name__ == "__main__":
    main()
