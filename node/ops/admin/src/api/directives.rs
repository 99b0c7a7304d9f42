//! `POST /api/directives`: the configuration reference, as plain text.

use quoris_config::table::{GROUPS, Group};
use quoris_config::{Mutability, reference};
use serde::Serialize;

#[derive(Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub(super) struct DirectiveGroup {
    title: &'static str,
    directives: Vec<Directive>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub(super) struct Directive {
    name: &'static str,
    syntax: String,
    /// As `CONFIG GET` returns it.
    default: String,
    description: String,
    /// Whether `CONFIG SET` can change it.
    is_changeable: bool,
    /// Whether each node has a value of its own, which is set on its cluster port.
    is_per_node: bool,
    is_secret: bool,
}

pub(super) fn groups() -> Vec<DirectiveGroup> {
    let describe_group = |group: &Group| DirectiveGroup {
        title: group.title,
        directives: group.directives.iter().map(describe).collect(),
    };
    GROUPS.iter().map(describe_group).collect()
}

fn describe(directive: &quoris_config::Directive) -> Directive {
    let [_, syntax, _, _, description] = reference::table_cells(directive);
    let is_changeable = directive.mutability != Mutability::Immutable;
    // The password is a part of the cluster's users.
    let is_shared = directive.is_cluster_wide() || directive.name == "requirepass";
    Directive {
        name: directive.name,
        syntax,
        default: directive.format_value(&directive.default_value()),
        description: description.replace('`', ""),
        is_changeable,
        is_per_node: if is_changeable { !is_shared } else { directive.is_node_local },
        is_secret: directive.sensitive,
    }
}
