//! Mutation testing for the simulation: injects known bugs into a copy of the source, one at a
//! time, and verifies that the simulation detects each.
//!
//! Each mutant removes something that safety depends on, and must cause a failing run within
//! [`SEEDS_MAX`] seeds. `make mutants` tests all of them; `make mutants MUTANTS=seal` tests those
//! whose description contains "seal".

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::{env, fs};

/// The number of seeds within which a mutant must be detected.
const SEEDS_MAX: &str = "200";

type AnyResult<T> = Result<T, Box<dyn Error>>;

/// A bug that is injected by replacing a snippet of source code.
struct Mutant {
    description: &'static str,
    /// The fault profile that exposes the bug.
    profile: &'static str,
    file: &'static str,
    /// The snippet to replace. It must occur exactly once in `file`.
    original: &'static str,
    replacement: &'static str,
}

const MUTANTS: &[Mutant] = &[
    Mutant {
        description: "the migration source hands over slots without sealing them",
        profile: "migrations",
        file: "node/shard/src/migration/source.rs",
        original: "let is_sealed = matches!(local_state, LocalSlotState::Sealed(_));",
        replacement: "let is_sealed = matches!(local_state, LocalSlotState::Sealed(_)) || active.is_ready_to_seal();",
    },
    Mutant {
        description: "the migration source hands over empty slots that the target has not staged",
        profile: "migrations",
        file: "node/shard/src/migration/source.rs",
        original: "active.channel.is_staged.get() && outbox.has_room(limits.window_bytes)",
        replacement: "outbox.has_room(limits.window_bytes)",
    },
    Mutant {
        description: "the migration source misses a key that changed after it was sent",
        profile: "migrations",
        file: "node/engine/src/keyspace/dirty_keys.rs",
        original: "if !self.slots.as_ref().is_some_and(|slots| slots.contains(key.slot)) {",
        replacement: "if self.slots.is_none() || key.slot.number() < u16::MAX {",
    },
    Mutant {
        description: "the migration source drops slots before the migration is committed",
        profile: "migrations",
        file: "node/shard/src/migration/source.rs",
        original: "self.propose_step(Step::Move {",
        replacement: "self.shard.transition_slots(SlotTransition::Drop, (job.id, active.attempt), &job.slots().collect()).await;
            self.propose_step(Step::Move {",
    },
    Mutant {
        description: "the migration target serves slots before the migration is committed",
        profile: "migrations",
        file: "node/shard/src/migration/target.rs",
        original: "TargetAction::Wait | TargetAction::Stage | TargetAction::Receive => {",
        replacement: "TargetAction::Receive => SlotTransition::Serve,
            TargetAction::Wait | TargetAction::Stage => {",
    },
    Mutant {
        description: "the migration target keeps keys from an earlier attempt",
        profile: "migrations",
        file: "node/engine/src/keyspace/slots.rs",
        original: "matches!(change, SlotChange::Stage | SlotChange::Drop)",
        replacement: "matches!(change, SlotChange::Drop)",
    },
    Mutant {
        description: "a snapshot omits the slot states",
        profile: "migrations",
        file: "node/engine/src/snapshot/write.rs",
        original: "if !slots.is_empty() {",
        replacement: "if slots.len() == usize::MAX {",
    },
    Mutant {
        description: "the leader still counts a removed voter toward the quorum",
        profile: "membership",
        file: "node/consensus/src/group/membership.rs",
        original: "let Some(step) = next_step(&self.membership_view(leader_since), desired)",
        replacement: "let view = self.membership_view(leader_since);
        let mut desired = desired.clone();
        desired.voters.extend(&view.voters);
        let Some(step) = next_step(&view, &desired)",
    },
    Mutant {
        description: "log entries are acknowledged before fsync",
        profile: "outages",
        file: "node/consensus/src/log/segments.rs",
        original: "        syncer.submit(ticket, ",
        replacement: "        let _ = syncer;
        Syncer::inline_on_demand().submit(ticket, ",
    },
    Mutant {
        description: "a vote is not persisted",
        profile: "outages",
        file: "node/consensus/src/log/vote.rs",
        original: "self.lease.on_save_vote(vote);",
        replacement: "self.lease.on_save_vote(vote);
        if self.lease.leader_term() != Some(u64::MAX) {
            return Ok(());
        }",
    },
    Mutant {
        description: "a leader serves reads after its lease has expired",
        profile: "outages",
        file: "node/consensus/src/lease.rs",
        original: "deadline == FOREVER || nanos(boot_time()) < deadline",
        replacement: "deadline != NONE || nanos(boot_time()) < deadline",
    },
    Mutant {
        description: "a leader computes its lease from its own timeout",
        profile: "clocks",
        file: "node/consensus/src/timing.rs",
        original: "granted.min(self.election_max) * 9 / 10",
        replacement: "granted.max(self.election_max) * 9 / 10",
    },
    Mutant {
        description: "a follower that restarts with a shorter timeout forgets the lease that it granted",
        profile: "clocks",
        file: "node/consensus/src/log/vote.rs",
        original: "return Ok(Duration::from_millis(millis));",
        replacement: "return Ok(timeout);",
    },
    Mutant {
        description: "reads hide expired keys by the local clock",
        profile: "clocks",
        file: "node/gateway/src/gateway.rs",
        original: "fn expires_by_local_clock(&self) -> bool {
        self.upstream.is_replica()",
        replacement: "fn expires_by_local_clock(&self) -> bool {
        true",
    },
    Mutant {
        description: "followers use a different random seed than the leader",
        profile: "outages",
        file: "node/shard/src/machine.rs",
        original: "let mut result = Ok(0);",
        replacement: "let (mut stamp, mut result) = (stamp, Ok(0));
        stamp.seed ^= 1;",
    },
    Mutant {
        description: "followers apply entries with a later timestamp than the leader",
        profile: "outages",
        file: "node/shard/src/machine.rs",
        original: "let mut result = Ok(0);",
        replacement: "let (mut stamp, mut result) = (stamp, Ok(0));
        stamp.now_ms += 1;",
    },
    Mutant {
        description: "a write with an unknown outcome is reported as not executed",
        profile: "outages",
        file: "node/gateway/src/batch/pending.rs",
        original: "(Failure::Unknown, _) if kind != ItemKind::Read => crate::node_error::OUTCOME_UNKNOWN,",
        replacement: "(Failure::Unknown, _) if kind != ItemKind::Read => crate::node_error::TRY_AGAIN,",
    },
    Mutant {
        description: "EXEC ignores changes to watched keys",
        profile: "outages",
        file: "node/gateway/src/dispatch/transaction.rs",
        original: "if watching.is_changed()
            ||",
        replacement: "if watching.is_changed() && self.session.id == 0
            ||",
    },
];

fn main() -> AnyResult<ExitCode> {
    let filter = env::args().nth(1).unwrap_or_default();
    let copy = sync_source_copy()?;
    let mut survivors = 0;
    for mutant in MUTANTS.iter().filter(|mutant| mutant.description.contains(&filter)) {
        let violation = with_mutant(&copy, mutant, || find_violation(&copy, mutant))?;
        survivors += usize::from(violation.is_none());
        let violation = violation.unwrap_or_else(|| format!("SURVIVED {SEEDS_MAX} seeds"));
        println!("{}\n    {violation}", mutant.description);
    }
    println!("{survivors} mutants survived");
    Ok(if survivors == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns the repository root.
fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Updates the scratch copy of the source tree and returns its path. Unchanged files are not
/// rewritten, which keeps builds incremental.
fn sync_source_copy() -> AnyResult<PathBuf> {
    let (root, copy) = (root(), root().join("target/mutants"));
    let git_args = ["ls-files", "--cached", "--others", "--exclude-standard"];
    let listing_output = Command::new("git").args(git_args).current_dir(&root).output()?;
    for file in String::from_utf8(listing_output.stdout)?.lines() {
        let (from, to) = (root.join(file), copy.join(file));
        let Ok(bytes) = fs::read(from) else { continue };
        if fs::read(&to).is_ok_and(|existing| existing == bytes) {
            continue;
        }
        fs::create_dir_all(to.parent().expect("a file has a parent directory"))?;
        fs::write(to, bytes)?;
    }
    Ok(copy)
}

/// Applies `mutant` to the copy, runs `work`, and restores the file.
fn with_mutant<R>(
    copy: &Path,
    mutant: &Mutant,
    work: impl FnOnce() -> AnyResult<R>,
) -> AnyResult<R> {
    let file = copy.join(mutant.file);
    let original = fs::read_to_string(&file)?;
    fs::write(&file, original.replace(mutant.original, mutant.replacement))?;
    let result = work();
    fs::write(&file, original)?;
    result
}

/// Builds and runs the simulation in `copy`. Returns the first violation, or `None` if the mutant
/// survived.
fn find_violation(copy: &Path, mutant: &Mutant) -> AnyResult<Option<String>> {
    let cargo = |verb: &str| {
        let mut cargo = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
        cargo.args([verb, "--quiet", "--profile", "sim", "--locked", "-p", "quoris-simulation"]);
        // Share the target directory, so that dependencies are built only once.
        cargo.args(["--bin", "simulate"]).arg("--target-dir").arg(root().join("target"));
        // The copy is nested in the repository, so Cargo would otherwise merge the flags of two
        // config files.
        cargo.env("RUSTFLAGS", "--cfg tokio_unstable").current_dir(copy);
        cargo
    };
    let build_output = cargo("build").output()?;
    if !build_output.status.success() {
        let stderr = String::from_utf8_lossy(&build_output.stderr).into_owned();
        return Err(format!("failed to build mutant: {}\n{stderr}", mutant.description).into());
    }
    let options = ["--", "--failures", "1", "--seeds", SEEDS_MAX, "--profile", mutant.profile];
    let output = cargo("run").args(options).output()?;
    let stdout = String::from_utf8(output.stdout)?;
    Ok(if output.status.success() { None } else { stdout.lines().next().map(str::to_owned) })
}

#[cfg(test)]
#[test]
fn every_mutant_matches_its_source_once() {
    for mutant in MUTANTS {
        let code =
            fs::read_to_string(root().join(mutant.file)).expect("failed to read the mutated file");
        assert_eq!(code.matches(mutant.original).count(), 1, "{}", mutant.description);
    }
}
