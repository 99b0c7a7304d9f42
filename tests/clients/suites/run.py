"""Runs tests from the source distributions of redis-py and RedisVL against a standalone port.

    .ci/tools suites
    target/suites/python/bin/python tests/clients/suites/run.py HOST:PORT [PYTEST_ARGUMENT...]

The tests flush the server. Every test must pass unless it is excluded here, or is meant for another
version of Redis. Any other skip is a failure, and so is an exclusion that matches no test. This
module is also the pytest plugin that applies these rules.
"""

import collections
import fnmatch
import os
import pathlib
import subprocess
import sys

import pytest

HERE = pathlib.Path(__file__).resolve().parent
SOURCES = HERE.parents[2] / "target/suites"

REDIS_PY_FILES = [
    f"{directory}/test_{name}.py" for directory in ("tests", "tests/test_asyncio") for name in ("bloom", "json", "search")
]
# These need libraries for the services that they test, and fail on import without them.
REDISVL_IGNORED = ["test_mcp", "test_langcache_semantic_cache_integration.py"]

# For each suite, why some tests cannot pass, and patterns for the ends of their IDs.
EXCLUSIONS = {
    "redis": {
        "cuckoo filters, count-min sketches, t-digests and top-k are not implemented":
            "bloom.py::test_cf_* bloom.py::test_cms* bloom.py::test_tdigest_* bloom.py::test_topk* "
            "bloom.py::test_create bloom.py::test_bf_reserve bloom.py::test_bf_false_flags_are_not_sent",
        "it expects a Chinese word to be found only with LANGUAGE chinese": "test_search_chinese_tokenization",
        "it expects a summary of two words to lack the second": "test_summarize",
        "it expects SKIPINITIALSCAN to keep a synonym from older documents": "test_synupdate",
        "it expects a syntax error where the error names the wrong type of a field": "::test_dialect",
        "it expects a timeout to give a partial result": "test_hybrid_search_query_with_timeout",
        "FT.HYBRID has no cursors": "test_hybrid_search_query_with_cursor",
        "the deprecated FT.DEL and FT.MGET are not implemented": "::test_client ::test_get",
        "they expect the client's default protocol, which this run overrides":
            "_resp3_bytes_keys test_profile_field_encodings",
        "it uses _FT.DEBUG": "test_search_query_with_timeout",
        "every replica builds an index from all keys, so SKIPINITIALSCAN has no effect": "test_skip_initial_scan",
        "they have searches and writes in one transaction":
            "test_search_commands_in_pipeline test_hybrid_search_query_with_pipeline "
            "test_parsed_commands_execute_in_pipeline",
        "they expect the first document to be the oldest, not the one with the least key":
            "test_aggregations_groupby _query_with_vsim_knn _query_with_combine _query_with_load "
            "_query_with_load_and_apply",
        "it expects the score of TFIDF, but the default scorer is BM25STD": "test_aggregations_add_scores",
    },
    "redisvl": {
        "they test models, not the server": "vectorizer*.py::* reranker*.py::*",
        "they store vectors of another type than their index has, or misuse RedisVL itself":
            "test_load_data_leanvec test_vector_query_leanvec test_from_existing_leanvec "
            "test_leanvec_compression_types test_create_svs_with_compression_advisor "
            "TestSVSQuerying::test_query_with_filters",
        "they start a Redis Cluster in Docker": "cluster*.py::*",
        "they need a real embedding model":
            "test_complex_filters drop_documents test_cache_filtering test_cache_index_overwrite "
            "test_no_key_collision_on_identical_prompts test_semantic_add_and_get_relevant "
            "distance_thresholds_get_two test_threshold_filter_applies_before_max_k_truncation",
        "they always skip themselves":
            "::test_text_in semantic_router.py::test_different_vector_dtypes test_hybrid_*_not_available*",
    },
}

excluded = collections.Counter()


def is_for_other_version(item):
    # Some tests wait for version 99.99.99 of a module, and pass.
    item.own_markers = [mark for mark in item.own_markers if mark.kwargs.get("reason") != "Redis module version"]
    marks = item.iter_markers("skipif")
    return any(mark.args[0] and mark.kwargs["reason"].startswith("Redis version") for mark in marks)


def pytest_collection_modifyitems(config, items):
    exclusions = EXCLUSIONS[os.environ["SUITE"]].items()
    reasons = {pattern: reason for reason, patterns in exclusions for pattern in patterns.split()}
    kept, unused = [], set(reasons)
    for item in items:
        name = item.nodeid.partition("[")[0]
        patterns = [pattern for pattern in reasons if fnmatch.fnmatchcase(name, "*" + pattern)]
        unused -= set(patterns)
        if is_for_other_version(item):
            excluded["they are for another version of Redis than 8.8"] += 1
        elif patterns:
            excluded[reasons[patterns[0]]] += 1
        else:
            kept.append(item)
    if unused:
        raise pytest.UsageError(f"these exclusions match no test: {sorted(unused)}")
    config.hook.pytest_deselected(items=[item for item in items if item not in kept])
    items[:] = kept


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport():
    report = yield
    if report.skipped:
        report.outcome, report.longrepr = "failed", f"skipped without an exclusion: {report.longrepr}"
    return report


def pytest_terminal_summary(terminalreporter):
    for reason, count in excluded.most_common():
        terminalreporter.line(f"excluded {count}: {reason}")


def run(suite, address, arguments):
    (source,) = SOURCES.glob(f"{suite}-*/")
    print(source.name, *arguments[:2], flush=True)
    command = [sys.executable, "-B", "-m", "pytest", "-q", "--capture=fd", "--tb=short", "--timeout=600",
               "-o", "log_cli=false", "--disable-warnings", "-p", "run", *arguments]
    variables = {"PYTHONPATH": f"{HERE}:{HERE / 'stubs'}", "SUITE": suite, "SUITE_SERVER": address,
                 "REDISVL_TEST_SVS": "1"}
    return subprocess.run(command, cwd=source, env={**os.environ, **variables}).returncode


def main(address, *arguments):
    url, status = f"redis://{address}/0", 0
    for protocol in ("2", "3"):
        options = ["--protocol", protocol, "--redis-url", url, "--redis-mod-url", url]
        status |= run("redis", address, [*options, *REDIS_PY_FILES, *arguments])
    ignored = [f"--ignore=tests/integration/{name}" for name in REDISVL_IGNORED]
    return status | run("redisvl", address, ["tests/integration", *arguments, *ignored])


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
