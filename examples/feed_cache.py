"""A cache in the application's memory that a change feed keeps current.

The feed has a record for every change of a price, by any client. Unlike with keyspace
notifications, a cache that was disconnected continues where it stopped, and misses nothing.

Run: make run   (in another terminal)
     target/python/bin/python examples/feed_cache.py [host:port]
"""

from connect import connect, until
from redis.cluster import RedisCluster

PREFIX = "example:price:"
STREAM = "example:changes:prices"


class PriceCache:
    """Each cache has its own consumer group, because each needs all records."""

    def __init__(self, client: RedisCluster, name: str) -> None:
        self.client = client
        self.name = name
        self.prices: dict[str, str | None] = {}
        self.misses = 0
        # An empty cache needs only the changes from now on.
        client.xgroup_create(STREAM, name, id="$")

    def get(self, product: str) -> str | None:
        key = PREFIX + product
        if key not in self.prices:
            self.misses += 1
            self.prices[key] = self.client.get(key)
        return self.prices[key]

    def invalidate(self) -> None:
        """Applies the records that have arrived."""
        replies = self.client.xreadgroup(self.name, "cache", {STREAM: ">"}, block=50, noack=True)
        for _, records in replies.items() if isinstance(replies, dict) else replies or []:
            for _, record in records:
                if "key" in record:
                    self.prices.pop(record["key"], None)
                else:
                    # After `flush`, `reset` or `gap`, any key may have changed.
                    self.prices.clear()

    def is_current(self, product: str, price: str | None) -> bool:
        self.invalidate()
        return self.get(product) == price

    def close(self) -> None:
        # The stream would keep its records for a group that no longer reads.
        self.client.xgroup_destroy(STREAM, self.name)


def main() -> None:
    client = connect()
    node = client.get_random_node()
    client.execute_command("FEED.CREATE", "example-prices", STREAM, "PREFIX", PREFIX, target_nodes=node)
    try:
        client.xgroup_destroy(STREAM, "shop")
        cache = PriceCache(client, "shop")
        products = [f"product{number}" for number in range(100)]
        for product in products:
            client.set(PREFIX + product, 20)
        assert all(cache.get(product) == "20" for product in 2 * products)
        assert cache.misses == len(products)

        # The cache does not listen while these changes happen.
        for product in products:
            client.set(PREFIX + product, 25)
        client.pexpire(PREFIX + products[0], 1)
        for product in products:
            price = None if product == products[0] else "25"
            until(f"{product} is current", lambda it=product, price=price: cache.is_current(it, price))
        cache.close()
    finally:
        client.execute_command("FEED.DROP", "example-prices", target_nodes=node)
    client.delete(STREAM)
    print(f"feed cache: {len(products)} changes that it was away for have reached the cache")


if __name__ == "__main__":
    main()
