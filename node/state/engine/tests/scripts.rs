//! Runs the command scripts in `tests/scripts/<family>/<command>`. These are golden files of
//! requests and expected replies, not Lua scripts.
//!
//! Scripts use the format of the `goldenscript` crate: commands after a prompt, a `---` separator,
//! the replies as `redis-cli` prints them, and a blank line.
//!
//! ```text
//! # A plain SET stores the value.
//! > SET a 1
//! > GET a
//! ---
//! OK
//! "1"
//! ```
//!
//! Arguments are split as in `redis-cli`, so `"\xff\n"` is two bytes. A session starts in database
//! 0, in RESP2, at 1700000000000 ms, and gives its log entries the random seeds 1, 2, 3 and so on.
//! These directives change that:
//!
//! * `> @now 1000`, `> @now +500`: set or advance the clock, in milliseconds;
//! * `> @seed 7`, `> @db 3`, `> @resp3`, `> @resp2`;
//! * `> @version 1`: apply entries at an older engine version;
//! * `> @effects on`: show events and touched keys beneath each reply.
//!
//! Tags may precede a prompt. `[sorted] > KEYS *` sorts the elements of the reply.
//! `[seeded] > RANDOMKEY` marks a reply that depends on the hash seed.
//! `[local] > OBJECT IDLETIME a` marks one that depends on state that is not in snapshots.
//!
//! Every script runs three times: normally, compared with the file; with the engine restored from
//! its snapshot before every command; and with a different hash seed. All runs must agree on the
//! replies and on the digest after every command.
//!
//! `UPDATE_GOLDENFILES=1 cargo test -p quoris-engine scripts::` rewrites the expected replies;
//! review the diff. `SCRIPT=strings/set` runs the scripts whose path contains that text.
//!
//! Every script also runs against Redis 8.8. Module [`oracle`] describes the tags of commands that
//! Redis lacks or answers differently.

#[path = "scripts_oracle.rs"]
mod oracle;

use std::collections::BTreeSet;
use std::error::Error;
use std::path::{Path, PathBuf};

use goldenscript::{Command, Context, Runner};

use crate::support::session::Session;

/// The variant of a script run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RunMode {
    Plain,
    Snapshots,
    OtherSeed,
}

impl RunMode {
    /// Returns whether a command with these tags may reply differently than in the plain run.
    fn may_differ(self, tags: &BTreeSet<String>) -> bool {
        match self {
            RunMode::Plain => false,
            RunMode::Snapshots => tags.contains("local"),
            RunMode::OtherSeed => tags.contains("seeded"),
        }
    }
}

/// Runs one script in one mode.
struct ScriptRunner {
    mode: RunMode,
    session: Session,
    /// Reply and digest of each command.
    outcomes: Vec<(String, u128)>,
    /// The outcomes of the plain run.
    expected: Vec<(String, u128)>,
}

impl ScriptRunner {
    fn new(mode: RunMode) -> Self {
        let hash_seed = if mode == RunMode::OtherSeed { 99 } else { 7 };
        let session = Session { checks_follower: true, ..Session::new(hash_seed) };
        ScriptRunner { mode, session, outcomes: Vec::new(), expected: Vec::new() }
    }
}

impl Runner for ScriptRunner {
    type Command = Command;

    fn run(&mut self, command: &Command, context: &Context) -> Result<String, Box<dyn Error>> {
        assert!(command.args.is_empty(), "commands must follow a prompt: > {command}");
        if self.mode == RunMode::Snapshots {
            self.session.restart();
        }
        let mut output = self.session.run_line(&command.name, context.tags.contains("sorted"));
        let digest = self.session.engine.digest();
        if let Some((reply, expected_digest)) = self.expected.get(self.outcomes.len()) {
            assert_eq!(
                *expected_digest, digest,
                "the state after {} {:?}",
                command.name, self.mode
            );
            if self.mode.may_differ(&context.tags) {
                output.clone_from(reply);
            }
        }
        self.outcomes.push((output.clone(), digest));
        Ok(output)
    }
}

/// All script files, by path.
fn script_paths() -> Vec<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts");
    let filter = std::env::var("SCRIPT").unwrap_or_default();
    let mut paths = Vec::new();
    for family in std::fs::read_dir(root).expect("tests/scripts exists") {
        let family = family.expect("failed to read a directory entry").path();
        let files = std::fs::read_dir(family).expect("tests/scripts should hold only directories");
        paths.extend(files.map(|file| file.expect("failed to read a directory entry").path()));
    }
    paths.retain(|path| path.to_string_lossy().contains(&filter));
    paths.sort();
    assert!(!paths.is_empty(), "no script matches {filter:?}");
    paths
}

/// Runs one script in all modes and panics on any difference.
fn check_script(path: &Path) {
    let input = std::fs::read_to_string(path).expect("failed to read the script");
    let mut baseline = ScriptRunner::new(RunMode::Plain);
    goldenscript::run(&mut baseline, path).expect("failed to run the script");

    for mode in [RunMode::Snapshots, RunMode::OtherSeed] {
        let mut rerun = ScriptRunner::new(mode);
        rerun.expected.clone_from(&baseline.outcomes);
        let actual =
            goldenscript::generate(&mut rerun, &input).expect("the script ran in plain mode");
        let expected = std::fs::read_to_string(path).expect("failed to read the script");
        assert_eq!(expected, actual, "{} {mode:?}", path.display());
    }
}

#[test]
fn scripts_match_expected_replies_in_all_modes() {
    let mut failed = Vec::new();
    for path in script_paths() {
        if std::panic::catch_unwind(|| check_script(&path)).is_err() {
            failed.push(path);
        }
    }
    assert!(failed.is_empty(), "these scripts failed: {failed:#?}");
}
