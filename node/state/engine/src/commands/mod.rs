//! The data commands, with one directory per command family and one file per group of related
//! commands.
//!
//! Each file lists its `COMMANDS`, and holds their declarations and handlers. Data layout belongs
//! in `crate::types`. Tests are text files of requests and expected replies in
//! `tests/scripts/<family>/`, named after the command.
//!
//! Write handlers run on every replica when a Raft log entry, which holds a batch of commands, is
//! applied. Internal commands (`quoris.*`) are proposed by the shard leader itself.

mod abort;
mod bitmaps;
pub mod blocking;
mod bloom;
mod budget;
pub mod copies;
mod decimal;
mod element_expiry;
mod element_expiry_options;
mod elements;
mod expiry_options;
pub mod feeds;
pub(crate) mod functions;
mod geo;
mod hashes;
mod help;
mod hyperloglogs;
mod json;
mod keys;
mod lists;
pub(crate) mod popping;
mod replication;
mod scanning;
pub(crate) mod scripts;
mod sets;
mod settings;
mod slots;
mod sorted_sets;
pub mod streams;
mod strings;
mod suggestions;
mod time;
mod verify;

pub use self::keys::{FLUSH_MODE, check_sort_pattern_slots, sort_pattern_acl_error};
use crate::command::{Args, Command, Run};

/// The commands of each file of each family.
static FAMILIES: &[&[&[Command]]] = &[
    bitmaps::FILES,
    bloom::FILES,
    &[budget::COMMANDS],
    &[replication::COMMANDS],
    functions::FILES,
    geo::FILES,
    hashes::FILES,
    hyperloglogs::FILES,
    json::FILES,
    keys::FILES,
    lists::FILES,
    scripts::FILES,
    &[settings::COMMANDS],
    sets::FILES,
    &[slots::COMMANDS],
    sorted_sets::FILES,
    streams::FILES,
    strings::FILES,
    &[suggestions::COMMANDS],
    &[time::COMMANDS],
    &[verify::COMMANDS],
    &[abort::COMMANDS],
    &[copies::COMMANDS],
    &[feeds::COMMANDS],
];

/// Returns all data commands, in a fixed order.
pub fn all() -> impl Iterator<Item = &'static Command> {
    FAMILIES.iter().copied().flatten().copied().flatten()
}

// An incomplete declaration does not compile.
const _: () = {
    let mut families = FAMILIES;
    while let [family, rest @ ..] = families {
        let mut files = *family;
        while let [file, rest @ ..] = files {
            assert_complete(file);
            files = rest;
        }
        families = rest;
    }
};

const fn assert_complete(mut commands: &[Command]) {
    while let [command, rest @ ..] = commands {
        match command.run {
            Run::Container(subcommands) => assert_complete(subcommands),
            _ => command.spec.assert_complete(),
        }
        commands = rest;
    }
}

impl Command {
    /// Whether it concerns keys that no argument names: a whole database, or those of a `SORT`
    /// pattern.
    pub fn has_unnamed_keys(&self, args: &Args<'_>) -> bool {
        let has_pattern = || args.from(2).any(|arg| arg.contains(&b'*'));
        self.spec.concerns_database()
            || self.spec.concerns_several_databases()
            || sort_pattern_acl_error(self, args).is_some() && has_pattern()
    }

    /// The database that `MOVE` or `COPY` names for its last key.
    pub fn target_database(&self, args: &Args<'_>) -> Option<u16> {
        let index = self.spec.target_database?(args)?;
        quoris_resp::parse_i64(args.try_get(index)?)?.try_into().ok()
    }
}
