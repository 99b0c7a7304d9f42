//! `FT.CONFIG`: the `search-*` directives under the names that they had before Redis 8.

use quoris_config::table::lookup;
use quoris_engine::spec::{Categories, Flags, Group, Spec, string};
use quoris_engine::{Args, CommandError, Result};
use quoris_gateway::Outcome;
use quoris_resp::Writer;

use super::Call;
use crate::declare::{NodeCommand, NodeCx, Scope};
use crate::handlers::config;
use crate::subcommands;

pub(crate) const COMMANDS: &[NodeCommand] = &[CONFIG];

/// Each with its directive.
const OPTIONS: &[(&str, &str)] = &[
    ("TIMEOUT", "search-timeout"),
    ("DEFAULT_DIALECT", "search-default-dialect"),
    ("DEFAULT_SCORER", "search-default-scorer"),
    ("ON_TIMEOUT", "search-on-timeout"),
    ("ON_OOM", "search-on-oom"),
    ("MINPREFIX", "search-min-prefix"),
    ("MINSTEMLEN", "search-min-stem-len"),
    ("MAXPREFIXEXPANSIONS", "search-max-prefix-expansions"),
    ("MAXEXPANSIONS", "search-max-prefix-expansions"),
    ("MAXSEARCHRESULTS", "search-max-search-results"),
    ("MAXAGGREGATERESULTS", "search-max-aggregate-results"),
    ("MAXDOCTABLESIZE", "search-max-doctablesize"),
    ("MIN_PHONETIC_TERM_LEN", "search-min-phonetic-term-len"),
    ("MULTI_TEXT_SLOP", "search-multi-text-slop"),
    ("BM25STD_TANH_FACTOR", "search-bm25std-tanh-factor"),
    ("CURSOR_MAX_IDLE", "search-cursor-max-idle"),
    ("INDEX_CURSOR_LIMIT", "search-index-cursor-limit"),
    ("WORKERS", "search-workers"),
    ("MIN_OPERATION_WORKERS", "search-min-operation-workers"),
    ("EXTLOAD", "search-ext-load"),
    ("FRISOINI", "search-friso-ini"),
    ("NOGC", "search-no-gc"),
    ("GCSCANSIZE", "search-gc-scan-size"),
    ("FORK_GC_RUN_INTERVAL", "search-fork-gc-run-interval"),
    ("FORK_GC_RETRY_INTERVAL", "search-fork-gc-retry-interval"),
    ("FORK_GC_CLEAN_THRESHOLD", "search-fork-gc-clean-threshold"),
    ("FORKGC_SLEEP_BEFORE_EXIT", "search-fork-gc-sleep-before-exit"),
    ("UNION_ITERATOR_HEAP", "search-union-iterator-heap"),
    ("NO_MEM_POOLS", "search-no-mem-pools"),
    ("PARTIAL_INDEXED_DOCS", "search-partial-indexed-docs"),
    ("RAW_DOCID_ENCODING", "search-raw-docid-encoding"),
    ("VSS_MAX_RESIZE", "search-vss-max-resize"),
    ("BG_INDEX_SLEEP_GAP", "search-bg-index-sleep-gap"),
    ("TIERED_HNSW_BUFFER_LIMIT", "search-tiered-hnsw-buffer-limit"),
    ("ENABLE_UNSTABLE_FEATURES", "search-enable-unstable-features"),
    ("_NUMERIC_COMPRESS", "search-_numeric-compress"),
    ("_NUMERIC_RANGES_PARENTS", "search-_numeric-ranges-parents"),
    ("_FREE_RESOURCE_ON_THREAD", "search-_free-resource-on-thread"),
    ("_PRINT_PROFILE_CLOCK", "search-_print-profile-clock"),
    ("_PRIORITIZE_INTERSECT_UNION_CHILDREN", "search-_prioritize-intersect-union-children"),
];

/// `FT.CONFIG subcommand`
const CONFIG: NodeCommand = NodeCommand::container(
    Spec::new("ft.config", Group::Search, "1.0.0", "A container for the options of search.")
        .complexity("Depends on subcommand."),
    subcommands![GET, HELP, SET],
);

const fn spec(name: &'static str, summary: &'static str) -> Spec {
    Spec::new(name, Group::Search, "1.0.0", summary)
        .flags(Flags::NOSCRIPT)
        .categories(Categories::ADMIN)
}

/// `FT.CONFIG GET <option | *>`
const GET: NodeCommand = NodeCommand::infallible(
    Scope::Connection,
    spec("get", "Returns one option, or all.").sub_args(&[string("option")]),
    |cx, args, reply| write_options(cx, args, /* describes */ false, reply),
);

/// `FT.CONFIG HELP <option | *>`
const HELP: NodeCommand = NodeCommand::infallible(
    Scope::Connection,
    spec("help", "Describes one option, or all.").sub_args(&[string("option")]),
    |cx, args, reply| write_options(cx, args, /* describes */ true, reply),
);

/// `FT.CONFIG SET option value`
const SET: NodeCommand = NodeCommand::new(
    Scope::ClusterSetting,
    spec("set", "Changes an option.")
        .flags(Flags::NOSCRIPT.or(Flags::ADMIN))
        .sub_args(&[string("option"), string("value")])
        .redis_difference("It has the effect and the errors of `CONFIG SET`, and on the standalone port needs its permission."),
    set,
);

fn write_options(cx: &NodeCx<'_>, args: Args<'_>, describes: bool, reply: &mut Writer<'_>) {
    let is_selected = |(option, _): &&(&str, _)| args.get(2) == b"*" || args.is_keyword(2, option);
    let options: Vec<_> = OPTIONS.iter().filter(is_selected).collect();
    if reply.is_resp3() {
        reply.map(options.len())
    } else {
        reply.array(options.len())
    }
    for (option, name) in options {
        let directive = lookup(name).expect("each option has a directive");
        if !reply.is_resp3() {
            reply.array(if describes { 5 } else { 2 });
        }
        reply.simple(option);
        if describes {
            if reply.is_resp3() {
                reply.map(2);
            }
            ["Description", directive.summary, "Value"].into_iter().for_each(|it| reply.simple(it));
        }
        match cx.gateway.config.borrow().format_value(directive.name).as_deref() {
            None | Some("") => reply.bulk_or_null(None),
            Some("yes") => reply.bulk(b"true"),
            Some("no") => reply.bulk(b"false"),
            Some(value) => reply.bulk(value.as_bytes()),
        }
    }
}

fn set(cx: &mut NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    let option = OPTIONS.iter().find(|(option, _)| args.is_keyword(2, option));
    let (_, name) = option.ok_or(CommandError::fixed("Invalid option"))?;
    let value = match args.get(3) {
        _ if args.is_keyword(3, "true") => b"yes",
        _ if args.is_keyword(3, "false") => &b"no"[..],
        value => value,
    };
    let call = Call::new(0, [&b"config"[..], b"set", name.as_bytes(), value].into_iter());
    config::set(cx, call.args(), reply)
}
