"""Stream pipeline: turns orders into invoices and loses no order if a worker crashes.

The workers form a consumer group, which delivers each order to one of them. Other workers claim
orders that stay unacknowledged (XAUTOCLAIM). One transaction writes the invoice and acknowledges
the order, and that write is idempotent. Each order therefore gets exactly one invoice, even if it
is processed twice.

Run: make run   (in another terminal)
     target/python/bin/python examples/stream_pipeline.py [host:port]
"""

import threading
from concurrent.futures import ThreadPoolExecutor

from redis import ResponseError

from connect import connect, until

# The hash tag puts both keys in one slot, so that a transaction can cover them.
ORDERS = "example:stream:{shop}:orders"
INVOICES = "example:stream:{shop}:invoices"
GROUP = "billing"
COUNT = 300
# An order that stays unacknowledged for this long can be claimed by another worker.
IDLE_MS = 100


class Worker:
    def __init__(self, client, name):
        self.client = client
        self.name = name
        self.claimed = 0

    def run(self, finished):
        while not finished.is_set():
            for order_id, order in self.claim_abandoned() or self.read_new():
                self.bill(order_id, order)

    def read_new(self):
        replies = self.client.xreadgroup(GROUP, self.name, {ORDERS: ">"}, count=10, block=50)
        return [order for _, orders in stream_entries(replies) for order in orders]

    def claim_abandoned(self):
        """Claims orders that have been pending for at least IDLE_MS."""
        reply = self.client.xautoclaim(ORDERS, GROUP, self.name, IDLE_MS, "0-0", count=10)
        self.claimed += len(reply[1])
        return reply[1]

    def bill(self, order_id, order):
        total = int(order["pieces"]) * int(order["price"])
        transaction = self.client.pipeline(transaction=True)
        transaction.hset(INVOICES, order_id, total)
        transaction.xack(ORDERS, GROUP, order_id)
        transaction.execute()


def stream_entries(replies):
    """Returns (stream, entries) pairs from a RESP2 array or a RESP3 map."""
    return replies.items() if isinstance(replies, dict) else replies or []


def main():
    client = connect()
    client.delete(ORDERS, INVOICES)
    client.xgroup_create(ORDERS, GROUP, id="0", mkstream=True)
    try:
        client.xgroup_create(ORDERS, GROUP, id="0")
    except ResponseError as error:
        assert str(error).startswith("BUSYGROUP"), error

    expected = {}
    for number in range(COUNT):
        order = {"pieces": number % 7 + 1, "price": number}
        expected[client.xadd(ORDERS, order)] = str(order["pieces"] * order["price"])
    # Simulate a worker that reads ten orders and then crashes.
    Worker(client, "crashed").read_new()
    assert client.xpending(ORDERS, GROUP)["pending"] == 10

    finished = threading.Event()
    workers = [Worker(client, f"worker {number}") for number in range(3)]
    with ThreadPoolExecutor(len(workers)) as threads:
        running = [threads.submit(worker.run, finished) for worker in workers]
        try:
            until("all orders are billed", lambda: client.hlen(INVOICES) == COUNT)
            until("all orders are acknowledged", lambda: client.xpending(ORDERS, GROUP)["pending"] == 0)
        finally:
            finished.set()
        for worker in running:
            worker.result()

    assert client.hgetall(INVOICES) == expected
    claimed = sum(worker.claimed for worker in workers)
    assert claimed >= 10, f"{claimed} orders were claimed"
    print(f"stream pipeline: {COUNT} orders, {COUNT} invoices, despite a worker crash")


if __name__ == "__main__":
    main()
