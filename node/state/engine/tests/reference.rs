//! Generates the data command reference page from the command specs and compares it with the
//! checked-in copy.

use quoris_engine::commands;
use quoris_engine::spec::Group;

use crate::support::page;

const INTRODUCTION: &str = "\
# Data commands

This page lists the data commands by family. Commands for connections, the server and the cluster
are under [Server commands](server-commands.md). Names, arguments and errors match Redis 8.8. *Since*
is the Redis (or Valkey) release that introduced the command. The last column lists differences from
Redis.

Three differences apply to all commands:

- `HGETALL`, `SMEMBERS` and similar commands return elements in the same order on all replicas. This
  is insertion order until an element is deleted, and unspecified afterward.
- Floating-point arguments do not accept C's hexadecimal notation.
- A reply that repeats elements is limited to the maximum string length (`proto-max-bulk-len`).

This page is generated from the command declarations, which are also the source of `COMMAND DOCS`.
";

const GROUPS: [(Group, &str); 16] = [
    (Group::Generic, "Keys"),
    (Group::String, "Strings"),
    (Group::Bitmap, "Bitmaps"),
    (Group::Hash, "Hashes"),
    (Group::List, "Lists"),
    (Group::Set, "Sets"),
    (Group::SortedSet, "Sorted sets"),
    (Group::Geo, "Geospatial indexes"),
    (Group::HyperLogLog, "HyperLogLogs"),
    (Group::Stream, "Streams"),
    (Group::Json, "JSON"),
    (Group::Bloom, "Bloom filters"),
    (Group::Suggestion, "Suggestions"),
    (Group::Scripting, "Scripts and functions"),
    (Group::Server, "Databases"),
    (Group::Cluster, "Cluster"),
];

/// To update the page, run `UPDATE_GOLDENFILES=1 cargo test -p quoris-engine reference::`.
#[test]
fn reference_page_is_up_to_date() {
    let all = page::named_commands(commands::all());
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/reference/commands.md");
    page::check(path, &page::markdown(INTRODUCTION, &GROUPS, &all));
}
