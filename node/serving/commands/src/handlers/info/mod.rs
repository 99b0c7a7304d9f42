//! `INFO`: the node's state, in sections of `name:value` lines.
//!
//! Fields use Redis's names wherever Redis has one, because tools look for them; Quoris-specific
//! fields start with `quoris_`. Monitoring tools also expect fields for things that do not exist
//! here, such as forks, and those report 0. Fields without a truthful value are omitted.

mod clients;
mod commands;
mod context;
mod feeds;
mod keyspace;
mod memory;
mod merge;
pub(crate) mod metrics;
mod persistence;
mod replication;
mod search;
mod server;
mod stats;
mod value;
mod writer;

use quoris_engine::options::Keyword;
use quoris_engine::spec::{Categories, Flags, Group, Spec, Traits, string};
use quoris_engine::{Args, Result};
use quoris_gateway::Outcome;
use quoris_resp::Writer;

use self::context::InfoContext;
use self::merge::Rule;
use self::value::FieldValue;
use self::writer::InfoWriter;
use crate::declare::{NodeCommand, NodeCx, Scope};
use crate::peer_reports::{RANKING_FIELDS, Report, host_of};

pub(super) const COMMANDS: &[NodeCommand] = &[INFO];

/// `INFO [section ...]`
const INFO: NodeCommand = NodeCommand::new(
    Scope::Special,
    Spec::new("info", Group::Server, "1.0.0", "Returns information and statistics about the node.")
        .redis_difference("Fields about the log and the shard begin with `quoris_`.")
        .args(&[string("section").optional().multiple()])
        .flags(Flags::LOADING.or(Flags::STALE))
        .categories(Categories::DANGEROUS)
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
        .traits(Traits::REPORTS_SHARD)
        .traits(Traits::WAITS_FOR_OWN_WRITES)
        .traits(Traits::NEEDS_PEER_REPORTS)
        .traits(Traits::ANSWERS_PEERS)
        .traits(Traits::OBSERVER_POLL),
    info,
);

/// A field's name and getter. The getter returns `None` if the field does not currently apply.
struct Field(&'static str, fn(&InfoContext<'_>) -> Option<FieldValue>);

/// Declares a list of fields: `fields![NAME: "name" => |cx| value, …]`.
macro_rules! fields {
    ($list:ident: $($name:literal => $value:expr),+ $(,)?) => {
        const $list: &[$crate::handlers::info::Field] = &[
            $($crate::handlers::info::Field($name, |cx| {
                let value: fn(&$crate::handlers::info::InfoContext<'_>) -> _ = $value;
                $crate::handlers::info::value::IntoFieldValue::into_field_value(value(cx))
            })),+
        ];
    };
}
pub(super) use fields;

struct Section {
    /// The argument that selects it.
    name: &'static str,
    /// The heading in the reply.
    title: &'static str,
    /// Included if the client names no section.
    is_default: bool,
    fields: &'static [Field],
    /// Fields that do not apply to Quoris. They are reported as 0 because monitoring tools read
    /// them.
    zero_fields: &'static [&'static str],
    /// Appends lines whose number varies, such as one per database.
    lines: fn(&InfoContext<'_>, &mut InfoWriter),
    /// How the standalone port merges its fields, and the fields that have another rule.
    rule: Rule,
    exceptions: &'static [(&'static str, Rule)],
}

impl Section {
    /// A default section without any content.
    const fn new(name: &'static str, title: &'static str, rule: Rule) -> Self {
        Section {
            name,
            title,
            is_default: true,
            fields: &[],
            zero_fields: &[],
            lines: |_, _| {},
            rule,
            exceptions: &[],
        }
    }
}

const SECTIONS: &[Section] = &[
    server::SECTION,
    clients::SECTION,
    memory::SECTION,
    persistence::SECTION,
    stats::SECTION,
    replication::SECTION,
    server::CPU,
    stats::HOTKEYS,
    server::MODULES,
    search::SECTION,
    feeds::SECTION,
    commands::STATS,
    commands::ERRORS,
    commands::LATENCIES,
    commands::STAGES,
    keyspace::CLUSTER,
    keyspace::SECTION,
];

fn info(cx: &mut NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    let names: Vec<&[u8]> = args.from(1).collect();
    let sections: Vec<_> = SECTIONS.iter().filter(|section| is_selected(section, &names)).collect();
    if !cx.spans_nodes() || sections.iter().all(|section| section.rule == Rule::Gateway) {
        reply.verbatim("txt", render_node(&context(cx), &sections).finish().as_bytes());
        return Ok(Outcome::Done);
    }
    let refreshed = cx.server.peer_reports.refresh(cx.gateway);
    if cx.session.multi.is_executing() {
        reply.verbatim("txt", render_cluster(cx, &sections).as_bytes());
        return Ok(Outcome::Done);
    }
    cx.defer(async move |cx| {
        refreshed.await;
        let text = render_cluster(cx, &sections);
        cx.reply(|reply| reply.verbatim("txt", text.as_bytes()))
    })
}

fn render_cluster(cx: &NodeCx<'_>, sections: &[&Section]) -> String {
    let (view, local) = (&cx.gateway.cluster.view, context(cx));
    let mut out = render_node(&local, sections);
    out.begin_section("Ranking");
    let fields = SECTIONS.iter().flat_map(|section| section.fields);
    for Field(name, value) in fields.filter(|Field(name, _)| RANKING_FIELDS.contains(name)) {
        value(&local).inspect(|value| out.field(name, value));
    }
    let mut reports = cx.server.peer_reports.recent();
    let missing_count = view.awaited_peers().len().saturating_sub(reports.len());
    reports
        .insert(0, Report::new(host_of(&cx.gateway.cluster, view.local_id()), out.finish()).into());
    merge::render(sections, &reports, missing_count)
}

fn context<'a>(cx: &'a NodeCx<'_>) -> InfoContext<'a> {
    InfoContext {
        is_standalone: cx.session.is_standalone(),
        accepted_by: cx.session.endpoint.accepted_by,
        reported_master: cx.gateway.reported_master(cx.session),
        ..InfoContext::collect(cx.server)
    }
}

fn render_node(cx: &InfoContext<'_>, sections: &[&Section]) -> InfoWriter {
    let mut out = InfoWriter::default();
    for section in sections {
        out.begin_section(section.title);
        for Field(name, value) in section.fields {
            if let Some(value) = value(cx) {
                out.field(name, value);
            }
        }
        for name in section.zero_fields {
            out.field(name, 0);
        }
        (section.lines)(cx, &mut out);
    }
    out
}

fn is_selected(section: &Section, section_names: &[&[u8]]) -> bool {
    let is_selected_by = |name_arg: &&[u8]| match &*Keyword::new(name_arg) {
        b"all" | b"everything" => true,
        b"default" => section.is_default,
        name => name == section.name.as_bytes(),
    };
    if section_names.is_empty() {
        section.is_default
    } else {
        section_names.iter().any(is_selected_by)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_field_is_declared_once() {
        let mut seen = BTreeSet::new();
        for section in SECTIONS {
            let names = section.fields.iter().map(|Field(name, _)| name);
            for name in names.chain(section.zero_fields) {
                assert!(seen.insert(name), "{name} is declared twice");
            }
            assert!(section.exceptions.iter().all(|(name, _)| seen.contains(name)));
        }
    }

    /// Probe scripts search the whole reply, as in `INFO | grep role`.
    #[test]
    fn no_field_of_quoris_contains_the_name_of_a_redis_field() {
        let names = SECTIONS.iter().flat_map(|section| {
            section.fields.iter().map(|Field(name, _)| name).chain(section.zero_fields)
        });
        let (own, redis): (Vec<&str>, Vec<&str>) = names.partition(|it| it.starts_with("quoris_"));
        // `os` also occurs in Redis's own `master_host`, so no script can search for it.
        let is_ambiguous = |name: &&str| redis.iter().any(|it| *it != "os" && name.contains(it));
        let ambiguous: Vec<_> = own.into_iter().filter(is_ambiguous).collect();
        assert!(ambiguous.is_empty(), "{ambiguous:?}");
    }

    #[test]
    fn arguments_select_sections() {
        let selected_names = |section_names: &[&[u8]]| -> Vec<_> {
            let selected = SECTIONS.iter().filter(|section| is_selected(section, section_names));
            selected.map(|section| section.name).collect()
        };
        let default = [
            "server",
            "clients",
            "memory",
            "persistence",
            "stats",
            "replication",
            "cpu",
            "hotkeys",
            "modules",
            "search",
            "feeds",
            "errorstats",
            "cluster",
            "keyspace",
        ];
        assert_eq!(selected_names(&[]), default);
        assert_eq!(selected_names(&[b"DEFAULT"]), default);
        assert_eq!(selected_names(&[b"all"]).len(), SECTIONS.len());
        assert_eq!(selected_names(&[b"everything"]).len(), SECTIONS.len());
        assert_eq!(selected_names(&[b"keyspace", b"CPU"]), ["cpu", "keyspace"]);
        assert!(selected_names(&[b"nonsense"]).is_empty());
    }
}
