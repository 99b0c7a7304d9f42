"""A crawler's set of visited URLs, in less than 2 bytes per URL.

A Bloom filter never forgets an item, and mistakes a small, chosen fraction of new items for known
ones. BF.MADD adds URLs and reports which were new, so concurrent workers never visit one twice.

Run: make run   (in another terminal)
     target/python/bin/python examples/seen_urls.py [host:port]
"""

from concurrent.futures import ThreadPoolExecutor

from connect import connect

KEY = "example:seen-urls"
URLS = [f"https://example.com/page/{number}" for number in range(10_000)]


def main():
    client = connect()
    client.delete(KEY)
    client.bf().reserve(KEY, 0.01, len(URLS))

    def crawl(_):
        """Returns the URLs that this worker was the first to see."""
        visited = []
        for start in range(0, len(URLS), 500):
            batch = URLS[start : start + 500]
            visited += [url for url, is_new in zip(batch, client.bf().madd(KEY, *batch)) if is_new]
        return visited

    with ThreadPoolExecutor(4) as workers:
        visited = [url for urls in workers.map(crawl, range(4)) for url in urls]

    assert len(visited) == len(set(visited)) == client.bf().card(KEY), "a URL was visited twice"
    assert len(visited) >= 0.99 * len(URLS), "too many URLs were mistaken for known ones"
    assert all(client.bf().mexists(KEY, *URLS[:500]))
    size = client.memory_usage(KEY)
    assert size < 2 * len(URLS)

    print(f"seen URLs: 4 workers visited {len(visited)} of {len(URLS)} URLs once, with a filter of {size} bytes")


if __name__ == "__main__":
    main()
