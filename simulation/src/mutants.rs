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

type Outcome<T> = Result<T, Box<dyn Error>>;

/// A bug that is injected by replacing a snippet of source code.
struct Mistake {
    what: &'static str,
    /// The fault profile that exposes the bug.
    theme: &'static str,
    file: &'static str,
    /// The snippet to replace. It must occur exactly once in `file`.
    right: &'static str,
    wrong: &'static str,
}

const MISTAKES: &[Mistake] = &[
    Mistake {
        what: "the migration source hands over slots without sealing them",
        theme: "moves",
        file: "node/shard/src/migration/source.rs",
        right: "let is_sealed = matches!(mark, Mark::Sealed(_));",
        wrong: "let is_sealed = matches!(mark, Mark::Sealed(_)) || carried.is_near_the_end();",
    },
    Mistake {
        what: "the migration source hands over empty slots that the target has not staged",
        theme: "moves",
        file: "node/shard/src/migration/source.rs",
        right: "carried.post.is_staged.get() && outbox.has_room()",
        wrong: "outbox.has_room()",
    },
    Mistake {
        what: "the migration source misses a key that changed after it was sent",
        theme: "moves",
        file: "node/engine/src/keyspace/dirty_keys.rs",
        right: "if !self.slots.as_ref().is_some_and(|slots| slots.contains(key.slot)) {",
        wrong: "if self.slots.is_none() || key.slot.number() < u16::MAX {",
    },
    Mistake {
        what: "the migration source drops slots before the migration is committed",
        theme: "moves",
        file: "node/shard/src/migration/source.rs",
        right: "self.decide(Step::Move {",
        wrong: "self.shard.say(Say::Drop, (job.id, carried.attempt), &slots_of(job)).await;
            self.decide(Step::Move {",
    },
    Mistake {
        what: "the migration target serves slots before the migration is committed",
        theme: "moves",
        file: "node/shard/src/migration/target.rs",
        right: "TargetDuty::Wait | TargetDuty::Stage | TargetDuty::Keep => {",
        wrong: "TargetDuty::Keep => Say::Serve,
            TargetDuty::Wait | TargetDuty::Stage => {",
    },
    Mistake {
        what: "the migration target keeps keys from an earlier attempt",
        theme: "moves",
        file: "node/engine/src/keyspace/slots.rs",
        right: "matches!(change, SlotChange::Stage | SlotChange::Drop)",
        wrong: "matches!(change, SlotChange::Drop)",
    },
    Mistake {
        what: "a snapshot omits the slot states",
        theme: "moves",
        file: "node/engine/src/snapshot/write.rs",
        right: "if !slots.is_empty() {",
        wrong: "if slots.len() == usize::MAX {",
    },
    Mistake {
        what: "the leader still counts a removed voter toward the quorum",
        theme: "members",
        file: "node/consensus/src/group/membership.rs",
        right: "let Some(step) = next_step(&self.picture(since), wanted)",
        wrong: "let picture = self.picture(since);
        let mut wanted = wanted.clone();
        wanted.voters.extend(&picture.voters);
        let Some(step) = next_step(&picture, &wanted)",
    },
    Mistake {
        what: "log entries are acknowledged before fsync",
        theme: "outages",
        file: "node/consensus/src/log/segments.rs",
        right: "        syncer.submit(ticket, ",
        wrong: "        let _ = syncer;
        Syncer::skip().submit(ticket, ",
    },
    Mistake {
        what: "a vote is not persisted",
        theme: "outages",
        file: "node/consensus/src/log/vote.rs",
        right: "self.lease.vote_saved(vote);",
        wrong: "self.lease.vote_saved(vote);
        if self.lease.led_term() != Some(u64::MAX) {
            return Ok(());
        }",
    },
    Mistake {
        what: "a leader serves reads after its lease has expired",
        theme: "outages",
        file: "node/consensus/src/lease.rs",
        right: "deadline == FOREVER || nanos(boot_time()) < deadline",
        wrong: "deadline != NONE || nanos(boot_time()) < deadline",
    },
    Mistake {
        what: "a leader computes its lease from its own timeout",
        theme: "clocks",
        file: "node/consensus/src/timing.rs",
        right: "granted.min(self.election_max) * 9 / 10",
        wrong: "granted.max(self.election_max) * 9 / 10",
    },
    Mistake {
        what: "a follower that restarts with a shorter timeout forgets the lease that it granted",
        theme: "clocks",
        file: "node/consensus/src/log/vote.rs",
        right: "return Ok(Duration::from_millis(millis));",
        wrong: "return Ok(timeout);",
    },
    Mistake {
        what: "reads hide expired keys by the local clock",
        theme: "clocks",
        file: "node/gateway/src/gateway.rs",
        right: "fn expires_by_local_clock(&self) -> bool {
        self.upstream.is_on()",
        wrong: "fn expires_by_local_clock(&self) -> bool {
        true",
    },
    Mistake {
        what: "followers use a different random seed than the leader",
        theme: "outages",
        file: "node/shard/src/machine.rs",
        right: "let mut outcome = Ok(0);",
        wrong: "let (mut stamp, mut outcome) = (stamp, Ok(0));
        stamp.seed ^= 1;",
    },
    Mistake {
        what: "followers apply entries with a later timestamp than the leader",
        theme: "outages",
        file: "node/shard/src/machine.rs",
        right: "let mut outcome = Ok(0);",
        wrong: "let (mut stamp, mut outcome) = (stamp, Ok(0));
        stamp.now_ms += 1;",
    },
    Mistake {
        what: "a write with an unknown outcome is reported as not executed",
        theme: "outages",
        file: "node/gateway/src/batch/pending.rs",
        right: "(Failure::Unknown, _) if kind != Kind::Read => crate::replies::OUTCOME_UNKNOWN,",
        wrong: "(Failure::Unknown, _) if kind != Kind::Read => crate::replies::TRY_AGAIN,",
    },
    Mistake {
        what: "EXEC ignores changes to watched keys",
        theme: "outages",
        file: "node/gateway/src/dispatch/transaction.rs",
        right: "if watching.is_changed()
            ||",
        wrong: "if watching.is_changed() && self.session.id == 0
            ||",
    },
];

fn main() -> Outcome<ExitCode> {
    let word = env::args().nth(1).unwrap_or_default();
    let copy = copy_of_the_code()?;
    let mut missed = 0;
    for mistake in MISTAKES.iter().filter(|mistake| mistake.what.contains(&word)) {
        let noticed = with_planted(&copy, mistake, || run(&copy, mistake))?;
        missed += usize::from(noticed.is_none());
        let noticed = noticed.unwrap_or_else(|| format!("SURVIVED {SEEDS_MAX} seeds"));
        println!("{}\n    {noticed}", mistake.what);
    }
    println!("{missed} mutants survived");
    Ok(if missed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns the repository root.
fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Updates the scratch copy of the source tree and returns its path. Unchanged files are not
/// rewritten, which keeps builds incremental.
fn copy_of_the_code() -> Outcome<PathBuf> {
    let (root, copy) = (root(), root().join("target/mutants"));
    let listing = ["ls-files", "--cached", "--others", "--exclude-standard"];
    let listed = Command::new("git").args(listing).current_dir(&root).output()?;
    for file in String::from_utf8(listed.stdout)?.lines() {
        let (from, to) = (root.join(file), copy.join(file));
        let Ok(bytes) = fs::read(from) else { continue };
        if fs::read(&to).is_ok_and(|known| known == bytes) {
            continue;
        }
        fs::create_dir_all(to.parent().expect("a file is in a directory"))?;
        fs::write(to, bytes)?;
    }
    Ok(copy)
}

/// Applies `mutant` to the copy, runs `work`, and restores the file.
fn with_planted<R>(
    copy: &Path,
    mistake: &Mistake,
    work: impl FnOnce() -> Outcome<R>,
) -> Outcome<R> {
    let file = copy.join(mistake.file);
    let right = fs::read_to_string(&file)?;
    fs::write(&file, right.replace(mistake.right, mistake.wrong))?;
    let result = work();
    fs::write(&file, right)?;
    result
}

/// Builds and runs the simulation in `copy`. Returns the first violation, or `None` if the mutant
/// survived.
fn run(copy: &Path, mistake: &Mistake) -> Outcome<Option<String>> {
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
    let built = cargo("build").output()?;
    if !built.status.success() {
        let why = String::from_utf8_lossy(&built.stderr).into_owned();
        return Err(format!("failed to build mutant: {}\n{why}", mistake.what).into());
    }
    let options = ["--", "--failures", "1", "--seeds", SEEDS_MAX, "--profile", mistake.theme];
    let output = cargo("run").args(options).output()?;
    let told = String::from_utf8(output.stdout)?;
    Ok(if output.status.success() { None } else { told.lines().next().map(str::to_owned) })
}

#[cfg(test)]
#[test]
fn every_mutant_matches_its_source_once() {
    for mistake in MISTAKES {
        let code = fs::read_to_string(root().join(mistake.file)).expect("the file is there");
        assert_eq!(code.matches(mistake.right).count(), 1, "{}", mistake.what);
    }
}
