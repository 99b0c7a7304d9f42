//! `FT.CONFIG`: the `search-*` directives under the names that they had before Redis 8.

use quoris_config::Directive;
use quoris_config::table::DIRECTIVES;
use quoris_engine::spec::{Categories, Flags, Group, Spec, string};
use quoris_engine::{Args, CommandError, Result};
use quoris_gateway::Outcome;
use quoris_resp::Writer;

use super::Call;
use crate::declare::{NodeCommand, NodeCx, Scope};
use crate::handlers::config;
use crate::subcommands;

pub(crate) const COMMANDS: &[NodeCommand] = &[CONFIG];

/// Each is the name of a directive without its prefix, and with other separators. One has two names.
const OPTIONS: &str = "TIMEOUT DEFAULT_DIALECT DEFAULT_SCORER ON_TIMEOUT ON_OOM MINPREFIX MINSTEMLEN \
    MAXPREFIXEXPANSIONS MAXEXPANSIONS MAXSEARCHRESULTS MAXAGGREGATERESULTS MAXDOCTABLESIZE MIN_PHONETIC_TERM_LEN \
    MULTI_TEXT_SLOP BM25STD_TANH_FACTOR CURSOR_MAX_IDLE INDEX_CURSOR_LIMIT WORKERS \
    MIN_OPERATION_WORKERS EXTLOAD FRISOINI NOGC GCSCANSIZE FORK_GC_RUN_INTERVAL FORK_GC_RETRY_INTERVAL \
    FORK_GC_CLEAN_THRESHOLD FORKGC_SLEEP_BEFORE_EXIT UNION_ITERATOR_HEAP NO_MEM_POOLS \
    PARTIAL_INDEXED_DOCS RAW_DOCID_ENCODING VSS_MAX_RESIZE BG_INDEX_SLEEP_GAP TIERED_HNSW_BUFFER_LIMIT \
    ENABLE_UNSTABLE_FEATURES _NUMERIC_COMPRESS _NUMERIC_RANGES_PARENTS _FREE_RESOURCE_ON_THREAD \
    _PRINT_PROFILE_CLOCK _PRIORITIZE_INTERSECT_UNION_CHILDREN";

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
    |cx, args, reply| write_options(cx, args.get(2), /* describes */ false, reply),
);

/// `FT.CONFIG HELP <option | *>`
const HELP: NodeCommand = NodeCommand::infallible(
    Scope::Connection,
    spec("help", "Describes one option, or all.").sub_args(&[string("option")]),
    |cx, args, reply| write_options(cx, args.get(2), /* describes */ true, reply),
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

fn directive_of(option: &str) -> &'static Directive {
    let letters = |name: &str| name.to_ascii_lowercase().replace(['-', '_'], "");
    let sought = letters(if option == "MAXEXPANSIONS" { "MAXPREFIXEXPANSIONS" } else { option });
    let matches =
        |it: &&Directive| it.name.strip_prefix("search-").is_some_and(|it| letters(it) == sought);
    DIRECTIVES.iter().find(matches).expect("each option has a directive")
}

fn write_options(cx: &NodeCx<'_>, name: &[u8], describes: bool, reply: &mut Writer<'_>) {
    let is_selected = |option: &&str| name == b"*" || name.eq_ignore_ascii_case(option.as_bytes());
    let options: Vec<_> = OPTIONS.split(' ').filter(is_selected).collect();
    if reply.is_resp3() {
        reply.map(options.len())
    } else {
        reply.array(options.len())
    }
    for option in options {
        let directive = directive_of(option);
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
    let option =
        OPTIONS.split(' ').find(|option| args.get(2).eq_ignore_ascii_case(option.as_bytes()));
    let name = directive_of(option.ok_or(CommandError::fixed("Invalid option"))?).name;
    let value = match args.get(3) {
        _ if args.is_keyword(3, "true") => b"yes",
        _ if args.is_keyword(3, "false") => &b"no"[..],
        value => value,
    };
    let call = Call::new(0, [&b"config"[..], b"set", name.as_bytes(), value].into_iter());
    config::set(cx, call.args(), reply)
}
