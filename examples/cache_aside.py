"""Cache-aside: read from the cache, load on a miss, and invalidate on a write.

A lease prevents two common problems. On a miss, only the lease holder loads the value while the
other readers wait, which avoids a cache stampede. A write revokes the lease, so a reader that
loaded the old value cannot store it afterwards.

Run: make run   (in another terminal)
     target/python/bin/python examples/cache_aside.py [host:port]
"""

import json
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

from connect import connect

CACHE_TTL_SECONDS = 60
# The longest time for which a reader that crashes while loading blocks the others.
LEASE_MS = 5_000


class Database:
    """Stands in for the backing database and counts reads."""

    def __init__(self):
        self.rows = {}
        self.reads = 0

    def load(self, product):
        self.reads += 1
        return dict(self.rows[product])


class Cache:
    def __init__(self, client, database):
        self.client = client
        self.database = database

    @staticmethod
    def keys(product):
        # The hash tag puts both keys in one slot, so that one transaction can cover them.
        return f"example:cache:{{{product}}}", f"example:cache:{{{product}}}:lease"

    def get(self, product):
        value_key, _ = self.keys(product)
        cached = self.client.get(value_key)
        while cached is None:
            cached, lease = self.acquire_lease(product)
            if cached is None and lease is not None:
                loaded = self.database.load(product)
                self.fill(product, lease, loaded)
                return loaded
            # Another reader is loading it.
            time.sleep(0.005)
        return json.loads(cached)

    def acquire_lease(self, product):
        """Returns (cached value or None, lease token or None if another reader holds the lease).

        This must be atomic: otherwise another reader could fill the cache between the two commands.
        """
        token = uuid.uuid4().hex
        value_key, lease = self.keys(product)
        transaction = self.client.pipeline(transaction=True)
        transaction.get(value_key)
        transaction.set(lease, token, nx=True, px=LEASE_MS)
        cached, acquired = transaction.execute()
        return cached, token if acquired else None

    def fill(self, product, token, loaded):
        """Stores the loaded value if the lease is still held. Returns whether it was stored."""
        value_key, lease = self.keys(product)

        def store(transaction):
            # `lease` is watched: if it changes before EXEC, redis-py retries the transaction.
            held = transaction.get(lease) == token
            transaction.multi()
            if held:
                transaction.set(value_key, json.dumps(loaded), ex=CACHE_TTL_SECONDS)
                transaction.delete(lease)
            return held

        return self.client.transaction(store, lease, value_from_callable=True)

    def update(self, product, row):
        self.database.rows[product] = row
        self.client.delete(*self.keys(product))


def main():
    database = Database()
    cache = Cache(connect(), database)

    cache.update("teapot", {"price": 20})
    with ThreadPoolExecutor(20) as readers:
        results = list(readers.map(cache.get, ["teapot"] * 200))
    assert results == [{"price": 20}] * 200
    assert database.reads == 1, f"{database.reads} database reads instead of one"

    cache.update("teapot", {"price": 25})
    assert cache.get("teapot") == {"price": 25}

    # A slow reader loads 25, the price changes, and the reader then tries to store 25.
    cache.update("teapot", {"price": 25})
    _, slow_lease = cache.acquire_lease("teapot")
    loaded = database.load("teapot")
    cache.update("teapot", {"price": 30})
    assert not cache.fill("teapot", slow_lease, loaded), "a stale value was cached"
    assert cache.get("teapot") == {"price": 30}

    print("cache-aside: 200 concurrent reads cost one load, and no stale value was cached")


if __name__ == "__main__":
    main()
