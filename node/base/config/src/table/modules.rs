//! The directives of the modules that Redis 8 bundles, except for those that Quoris applies.

use super::{Group, I64, SIGNED};
use crate::directive::{Directive, choice, flag, integer, text};

pub(super) const GROUP: Group = Group {
    title: "Directives of Redis's modules",
    introduction: "A `loadmodule` line without arguments is accepted for the four modules that Redis 8 \
     bundles. JSON, search and Bloom filters are built in; the commands of the other types fail.",
    directives: DIRECTIVES,
};

// Reasons for ignoring a directive.
const EXPANSIONS: &str = "a prefix of any length matches all of its words, or the query fails";
const MEMORY: &str = "a search or a build fails if it does not fit into memory";
const THREADS: &str = "the number of search workers follows that of the cores";
const BUS: &str = "searches use the cluster bus, see standalone-timeout";
const BUILDS: &str = "indexes are built on other threads";
const GARBAGE: &str = "merges reclaim the memory of deleted documents";
const LAYOUT: &str = "indexes have a different layout";
const SERIES: &str = "time series are not supported";
const CUCKOO: &str = "cuckoo filters are not supported";

const SCORERS: &[&str] = &[
    "BM25STD",
    "BM25STD.NORM",
    "BM25STD.TANH",
    "BM25",
    "TFIDF",
    "TFIDF.DOCNORM",
    "DISMAX",
    "DOCSCORE",
    "HAMMING",
];

const DIRECTIVES: &[Directive] = &[
    // Search: results and limits.
    choice("search-default-scorer", SCORERS, "BM25STD", "Scorer of a search without `SCORER`.")
        .rejected("add SCORER to the queries"),
    choice(
        "search-on-timeout",
        &["return", "fail", "return-strict"],
        "fail",
        "Whether a search that times out returns a partial result.",
    )
    .rejected("a search is complete or fails, raise search-timeout instead"),
    choice(
        "search-on-oom",
        &["return", "fail", "ignore"],
        "return",
        "What a search does near the memory limit.",
    )
    .ignored(MEMORY),
    integer("search-bm25std-tanh-factor", I64, 4, "Divisor of the scorer `BM25STD.TANH`.")
        .rejected("scale the scores of BM25STD in the application"),
    integer("search-min-stem-len", I64, 4, "Minimum length of a word that is stemmed.")
        .rejected("use NOSTEM or VERBATIM to turn stemming off"),
    integer("search-multi-text-slop", I64, 100, "Distance between the texts of an array.")
        .rejected("use a SLOP below 100 to match within one text"),
    integer("search-max-search-results", I64, 1_000_000, "Maximum `LIMIT` of `FT.SEARCH`.")
        .rejected("use LIMIT, or FT.AGGREGATE with a cursor for more results"),
    integer(
        "search-max-aggregate-results",
        I64,
        2_147_483_648,
        "Maximum `LIMIT` of `FT.AGGREGATE`.",
    )
    .rejected("add LIMIT to the queries"),
    integer(
        "search-cursor-max-idle",
        I64,
        300_000,
        "Milliseconds after which an idle cursor is deleted.",
    )
    .rejected("use MAXIDLE for a shorter time"),
    integer("search-index-cursor-limit", I64, 128, "Maximum number of cursors per index.")
        .rejected("read the cursors to their end, or delete them with FT.CURSOR DEL"),
    text("search-ext-load", "", "Library with scorers or query expanders.")
        .rejected("extensions are not supported, use a built-in SCORER"),
    flag("search-monitor-expiration", true, "Omit expired keys and fields from results.")
        .rejected("expired keys and fields never match, remove the line"),
    integer("search-min-prefix", I64, 2, "Minimum length of a prefix in a query.")
        .ignored(EXPANSIONS),
    integer(
        "search-max-prefix-expansions",
        I64,
        200,
        "Maximum number of words that a prefix matches.",
    )
    .ignored(EXPANSIONS),
    integer(
        "search-max-aggregate-groups",
        I64,
        1_000_000,
        "Maximum number of groups in an aggregation.",
    )
    .ignored(MEMORY),
    integer(
        "search-_max-foreground-timeout-limit",
        I64,
        60_000,
        "Maximum timeout of a search on the main thread.",
    )
    .ignored("see script-time-limit"),
    // Search: options that are refused where they are used.
    integer(
        "search-min-phonetic-term-len",
        I64,
        3,
        "Minimum length of a word for phonetic matching.",
    )
    .ignored("the minimum is fixed"),
    text("search-friso-ini", "", "Settings of the Chinese tokenizer.")
        .ignored("Chinese needs no dictionary"),
    flag("search-enable-unstable-features", false, "Enable experimental syntax.")
        .ignored("such syntax is not supported"),
    flag("search-_print-profile-clock", true, "Report times in `FT.PROFILE`.")
        .ignored("it always reports them"),
    // Search: threads and connections.
    integer("search-workers", I64, 0, "Number of threads for queries.").ignored(THREADS),
    integer("search-min-operation-workers", I64, 4, "Number of threads while data is loaded.")
        .ignored(THREADS),
    integer(
        "search-workers-priority-bias-threshold",
        I64,
        1,
        "Urgent tasks that a thread runs first.",
    )
    .ignored(THREADS),
    integer("search-threads", I64, 20, "Number of coordinator threads.").ignored(THREADS),
    integer("search-io-threads", I64, 1, "Number of I/O threads of the coordinator.")
        .ignored(THREADS),
    flag("search-_free-resource-on-thread", true, "Free indexes on another thread.")
        .ignored(THREADS),
    flag(
        "search-_fallback-to-main-thread-when-block-client-unavailable",
        true,
        "Search on the main thread in transactions.",
    )
    .ignored(THREADS),
    integer("search-conn-per-shard", I64, 0, "Connections to each shard.").ignored(BUS),
    integer("search-cursor-reply-threshold", I64, 1, "Pending replies before a cursor reads on.")
        .ignored(BUS),
    integer(
        "search-topology-validation-timeout",
        I64,
        30_000,
        "Milliseconds to wait for all shards.",
    )
    .ignored(BUS),
    // Search: builds and storage.
    integer("search-bg-index-sleep-gap", I64, 100, "Keys indexed between pauses.").ignored(BUILDS),
    integer("search-bg-index-sleep-duration-us", I64, 1, "Length of such a pause.").ignored(BUILDS),
    integer(
        "search-indexer-yield-every-ops",
        I64,
        1000,
        "Operations between pauses while loading.",
    )
    .ignored(BUILDS),
    integer("search-tiered-hnsw-buffer-limit", I64, 1024, "Vectors that may wait for the graph.")
        .ignored(BUILDS),
    integer(
        "search-_bg-index-mem-pct-thr",
        I64,
        100,
        "Percentage of `maxmemory` that stops a build.",
    )
    .ignored(MEMORY),
    integer("search-_bg-index-oom-pause-time", I64, 0, "Seconds that a build waits for memory.")
        .ignored(MEMORY),
    flag("search-no-gc", false, "Disable garbage collection.").ignored(GARBAGE),
    integer("search-gc-scan-size", I64, 100, "Documents per garbage collection step.")
        .ignored(GARBAGE),
    integer(
        "search-fork-gc-clean-threshold",
        I64,
        100,
        "Deletions that start a garbage collection.",
    )
    .ignored(GARBAGE),
    integer("search-fork-gc-run-interval", I64, 30, "Seconds between garbage collections.")
        .ignored(GARBAGE),
    integer("search-fork-gc-retry-interval", I64, 5, "Seconds before a failed one is repeated.")
        .ignored(GARBAGE),
    integer("search-fork-gc-sleep-before-exit", I64, 0, "Seconds before its process exits.")
        .ignored(GARBAGE),
    integer(
        "search-_min-trim-delay-ms",
        I64,
        2000,
        "Minimum delay before migrated keys are removed.",
    )
    .ignored(GARBAGE),
    integer(
        "search-_max-trim-delay-ms",
        I64,
        5000,
        "Maximum delay before migrated keys are removed.",
    )
    .ignored(GARBAGE),
    integer(
        "search-_trimming-state-check-delay-ms",
        I64,
        100,
        "Interval of the checks for that removal.",
    )
    .ignored(GARBAGE),
    integer("search-max-doctablesize", I64, 1_000_000, "Buckets of the document table.")
        .ignored(LAYOUT),
    integer("search-union-iterator-heap", I64, 20, "Clauses from which a union uses a heap.")
        .ignored(LAYOUT),
    integer("search-vss-max-resize", I64, 0, "Maximum growth step of a vector index.")
        .ignored(LAYOUT),
    integer("search-_numeric-ranges-parents", I64, 0, "Levels of a numeric tree that keep ranges.")
        .ignored(LAYOUT),
    integer("search-disk-buffer-percentage", I64, 20, "Write buffer of indexes on disk.")
        .ignored(LAYOUT),
    integer("search-disk-max-open-files", SIGNED, 1024, "Open files of indexes on disk.")
        .ignored(LAYOUT),
    flag("search-_numeric-compress", false, "Store numbers as 32-bit floats.").ignored(LAYOUT),
    flag(
        "search-_prioritize-intersect-union-children",
        false,
        "Reorder the unions of an intersection.",
    )
    .ignored(LAYOUT),
    flag("search-no-mem-pools", false, "Disable memory pools.").ignored(LAYOUT),
    flag("search-partial-indexed-docs", false, "Skip changes of fields that are not indexed.")
        .ignored(LAYOUT),
    flag("search-raw-docid-encoding", false, "Store document IDs uncompressed.").ignored(LAYOUT),
    flag("search-_simulate-in-flex", false, "Simulate indexes on disk.").ignored(LAYOUT),
    flag("search-disk-drop-read-cache", false, "Keep indexes on disk out of the page cache.")
        .ignored(LAYOUT),
    flag("search-disk-use-direct-reads", false, "Read indexes on disk with direct I/O.")
        .ignored(LAYOUT),
    flag("search-_info-on-zero-indexes", false, "Report search statistics without an index.")
        .ignored("INFO search always reports them"),
    // Time series.
    text("ts-compaction-policy", "", "Default compaction rules.").ignored(SERIES),
    text("ts-encoding", "compressed", "Default encoding of a compacted series.").ignored(SERIES),
    text("ts-duplicate-policy", "block", "Default handling of a repeated timestamp.")
        .ignored(SERIES),
    text("ts-ignore-max-val-diff", "0", "Difference of values within which a sample is dropped.")
        .ignored(SERIES),
    integer(
        "ts-ignore-max-time-diff",
        I64,
        0,
        "Difference of times within which a sample is dropped.",
    )
    .ignored(SERIES),
    integer("ts-retention-policy", I64, 0, "Default retention in milliseconds.").ignored(SERIES),
    integer("ts-chunk-size-bytes", I64, 4096, "Default size of a chunk.").ignored(SERIES),
    integer("ts-num-threads", I64, 3, "Number of threads for queries across shards.")
        .ignored(SERIES),
    text("ts-libmr-protocol", "INTERNAL", "Protocol of queries across shards.").ignored(SERIES),
    flag("ts-topology-events", true, "Follow changes of the cluster.").ignored(SERIES),
    // Cuckoo filters.
    integer("cf-initial-size", I64, 1024, "Default capacity.").ignored(CUCKOO),
    integer("cf-bucket-size", I64, 2, "Default number of items per bucket.").ignored(CUCKOO),
    integer("cf-max-iterations", I64, 20, "Default number of swaps before a filter grows.")
        .ignored(CUCKOO),
    integer("cf-expansion-factor", I64, 1, "Default expansion.").ignored(CUCKOO),
    integer("cf-max-expansions", I64, 32, "Maximum number of expansions.").ignored(CUCKOO),
];
