"""Generates the documents and the queries of `make bench BENCH=corpus`, and measures the peers on them.

    corpus.py DIRECTORY DOCUMENTS VECTORS

Writes `documents`, with the tab-separated fields of one document per line, and `vectors`, with unit
vectors of 768 `f32` values followed by those of the queries. Prints JSON: each kind of query with its
instances, their matches and tantivy's median time; and faiss's time and recall.
"""

import json
import pathlib
import statistics
import sys
import time

import faiss
import numpy
import tantivy

VOCABULARY = 200_000
WORDS_PER_DOCUMENT = 60
INSTANCES = 8
DIMENSIONS = 768
VECTOR_QUERIES = 100
EF_VALUES = [16, 24, 32, 48, 64, 96, 128, 192, 256]

random = numpy.random.default_rng(1)


def make_vocabulary():
    """Words of 4 to 10 letters in which consonants and vowels alternate, the most frequent first."""
    letters = ["bcdfghjklmnprstvwz", "aeiou"]
    words = {}
    while len(words) < VOCABULARY:
        for draws in random.integers(0, 90 * 7, (VOCABULARY, 11)).tolist():
            word = "".join(letters[at % 2][draws[at] % len(letters[at % 2])] for at in range(4 + draws[10] % 7))
            words[word] = None
    return list(words)[:VOCABULARY]


def make_documents(words, count):
    """Yields the text, the category, the brand, the price and the location of each document."""
    cumulative = numpy.cumsum(1 / numpy.arange(1, VOCABULARY + 1))
    for _ in range(count):
        draws = random.random(WORDS_PER_DOCUMENT + 5)
        ranks = numpy.searchsorted(cumulative, draws[5:] * cumulative[-1]).tolist()
        category, brand, price, east, north = draws[:5].tolist()
        text = " ".join(words[rank] for rank in ranks)
        location = f"{east * 20:.5f},{40 + north * 15:.5f}"
        yield text, f"c{int(category * 20)}", f"b{int(brand * 1000)}", round(price * 1000, 2), location


def build_tantivy(path):
    schema = tantivy.SchemaBuilder()
    schema.add_text_field("text")
    schema.add_text_field("category", tokenizer_name="raw", fast=True)
    schema.add_text_field("brand", tokenizer_name="raw", fast=True)
    schema.add_float_field("price", indexed=True, fast=True)
    index = tantivy.Index(schema.build())
    writer = index.writer(heap_size=2_000_000_000, num_threads=1)
    with path.open() as lines:
        for text, category, brand, price, _ in (line.split("\t") for line in lines):
            writer.add_document(tantivy.Document(text=text, category=category, brand=brand, price=float(price)))
    writer.commit()
    writer.wait_merging_threads()
    index.reload()
    return index


def make_queries(words, index):
    """Maps each kind to a function of a number. That returns the arguments for Quoris, and a function
    that runs the query in tantivy and returns its count."""
    searcher = index.searcher()

    def search(query, **options):
        query = index.parse_query(query, ["text"]) if isinstance(query, str) else query
        return lambda: searcher.search(query, 10, count=True, **options).count

    def fuzzy(word):
        return search(tantivy.Query.fuzzy_term_query(index.schema, "text", word, 1, transposition_cost_one=False))

    def facets():
        terms = {"terms": {"field": "category", "size": 100}, "aggs": {"price": {"avg": {"field": "price"}}}}
        return len(searcher.aggregate(tantivy.Query.all_query(), {"facets": terms})["facets"]["buckets"])

    def five(n):
        return [words[10 * step + n] for step in range(1, 6)]

    def plain(query, theirs):
        return ["FT.SEARCH", query], theirs

    reducers = ["REDUCE", "COUNT", "0", "REDUCE", "AVG", "1", "@price"]
    return {
        "a frequent word": lambda n: plain(words[n], search(words[n])),
        "a rare word": lambda n: plain(words[50_000 + n], search(words[50_000 + n])),
        "two frequent words": lambda n: plain(
            f"{words[4 + n]} {words[20 + n]}", search(f"+{words[4 + n]} +{words[20 + n]}")
        ),
        "any of five words": lambda n: plain("|".join(five(n)), search(" ".join(five(n)))),
        "a phrase": lambda n: plain(f'"{words[4 + n]} {words[12 + n]}"', search(f'"{words[4 + n]} {words[12 + n]}"')),
        "a fuzzy word": lambda n: plain(f"%{words[1000 + n]}%", fuzzy(words[1000 + n])),
        "a tag and a range": lambda n: plain(
            f"@category:{{c{n}}} @price:[{n}00 {n + 1}00]", search(f"+category:c{n} +price:[{n}00 TO {n + 1}00]")
        ),
        "all, sorted by a number": lambda _: (
            ["FT.SEARCH", "*", "SORTBY", "price", "DESC"],
            search(tantivy.Query.all_query(), order_by_field="price"),
        ),
        "facets of all documents": lambda _: (["FT.AGGREGATE", "*", "GROUPBY", "1", "@category", *reducers], facets),
        "a prefix of three letters": lambda n: plain(f"{words[100 + n][:3]}*", None),
        "an infix of four letters": lambda n: plain(f"*{words[100 + n][:4]}*", None),
        "a radius of 100 km": lambda n: plain(f"@location:[{5 + n} 47 100 km]", None),
    }


def median_ms(calls):
    times = []
    for call in calls * 5:
        start = time.perf_counter()
        call()
        times.append((time.perf_counter() - start) * 1000)
    return statistics.median(times)


def measure_queries(words, index):
    for name, make in make_queries(words, index).items():
        arguments, calls = zip(*map(make, range(INSTANCES)), strict=True)
        peer = {"counts": [call() for call in calls], "ms": median_ms(calls)} if calls[0] else None
        yield {"name": name, "instances": arguments, "tantivy": peer}


def make_vectors(count):
    """Like embeddings, they form clusters in few dimensions, and have some noise in all."""
    centers = random.standard_normal((200, 48), numpy.float32)
    latent = centers[random.integers(0, 200, count)] + random.standard_normal((count, 48), numpy.float32)
    vectors = latent @ random.standard_normal((48, DIMENSIONS), numpy.float32)
    vectors += 2 * random.standard_normal(vectors.shape, numpy.float32)
    return vectors / numpy.linalg.norm(vectors, axis=1, keepdims=True)


def measure_faiss(vectors):
    """Returns the exact neighbors, and for each `efSearch` the recall and the median time."""
    documents, queries = numpy.split(vectors, [-VECTOR_QUERIES])
    exact = faiss.knn(queries, documents, 10)[1]
    graph = faiss.IndexHNSWFlat(DIMENSIONS, 16, faiss.METRIC_INNER_PRODUCT)
    graph.hnsw.efConstruction = 200
    graph.add(documents)
    faiss.omp_set_num_threads(1)
    curve = []
    for ef in EF_VALUES:
        graph.hnsw.efSearch = ef
        found = graph.search(queries, 10)[1]
        recall = numpy.mean([numpy.isin(ours, theirs).mean() for ours, theirs in zip(found, exact, strict=True)])
        ms = median_ms([lambda query=query: graph.search(query[None], 10) for query in queries])
        curve.append({"ef": ef, "recall": recall, "ms": ms})
    return {"exact": exact.tolist(), "curve": curve}


def main(directory, document_count, vector_count):
    words, path = make_vocabulary(), pathlib.Path(directory, "documents")
    with path.open("w") as out:
        out.writelines("\t".join(map(str, fields)) + "\n" for fields in make_documents(words, int(document_count)))
    queries = list(measure_queries(words, build_tantivy(path)))
    vectors = make_vectors(int(vector_count) + VECTOR_QUERIES)
    vectors.tofile(pathlib.Path(directory, "vectors"))
    print(json.dumps({"queries": queries, "faiss": measure_faiss(vectors)}))


if __name__ == "__main__":
    main(*sys.argv[1:])
