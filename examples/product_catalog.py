"""Product documents that are read and changed by path.

Each command is atomic, so concurrent orders can change the stock of one variant without reading or
rewriting the document.

Run: make run   (in another terminal)
     target/python/bin/python examples/product_catalog.py [host:port]
"""

from concurrent.futures import ThreadPoolExecutor

from connect import connect

KEY = "example:product:1"
PRODUCT = {
    "name": "Touring bicycle",
    "price": 900,
    "draft": True,
    "variants": [{"size": size, "stock": 50} for size in ("S", "M", "L")],
    "reviews": [],
}


def main():
    documents = connect().json()
    documents.set(KEY, "$", PRODUCT)

    def order(number):
        documents.numincrby(KEY, "$.variants[?(@.size == 'M')].stock", -1)
        documents.arrappend(KEY, "$.reviews", {"order": number, "stars": 1 + number % 5})

    with ThreadPoolExecutor(8) as workers:
        list(workers.map(order, range(50)))
    assert documents.get(KEY, "$.variants[?(@.stock > 0)].size") == ["S", "L"]
    best = documents.get(KEY, "$.reviews[?(@.stars == 5)].order")
    assert sorted(best) == list(range(4, 50, 5))

    # In a merge patch, null removes a member.
    documents.merge(KEY, "$", {"price": 850, "draft": None})
    assert documents.get(KEY, "$['price', 'draft']") == [850]

    print(f"product catalog: 50 concurrent orders sold out one variant, and {len(best)} gave five stars")


if __name__ == "__main__":
    main()
