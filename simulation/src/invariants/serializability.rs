//! Strict serializability checker for transactions on several keys of any type (guarantees:
//! durability, atomicity, linearizable reads, monotonic follower reads).
//!
//! Every transaction that writes appends its ID to the commit log of its group of keys, so the
//! final commit log gives the serial order without a search, also for writes with an unknown
//! outcome. The *version* of a group is the length of its commit log. The checker verifies that:
//!
//! - the commit log has every acknowledged write once, and no refused one;
//! - the order agrees with real time, except that follower reads may be stale;
//! - the follower reads of one connection never go back;
//! - every reply equals that of a sequential execution on one engine, without a cluster.
//!
//! The differential tests compare that engine with Redis. Groups share no keys and strict
//! serializability of their transactions is linearizability of the group, which is a local
//! property, so each group is checked separately.
//!
//! Sources: Herlihy and Wing, "Linearizability", TOPLAS 1990, section 3.3; the recoverable version
//! order of Kingsbury and Alvaro, "Elle", VLDB 2020.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use quoris_commands::host_scripts;
use quoris_engine::{Args, Engine, Interests, ReadParams, Run, Stamp, VERSION};
use quoris_resp::{Protocol, Reply, Writer, encode_command};
use quoris_shard::empty_engine;
use quoris_shard_api::parse_spans;

use super::by_key;
use crate::history::{Completion, Invocation, Operation, Transaction, TransactionKind};
use crate::machine::START_TIME_MS;
use crate::workload::commands::library;

/// Checks every group whose final commit log was read.
///
/// # Errors
/// Returns a description that names the group and the operation.
pub fn check(history: &[Operation]) -> Result<(), String> {
    for (group, operations) in by_key(history) {
        let commit_log = operations.iter().find_map(|op| match &op.completion {
            Completion::CommitLog(ids) => Some(ids),
            _ => None,
        });
        if let Some(commit_log) = commit_log {
            check_group(&operations, commit_log)
                .map_err(|error| format!("group {group} is not serializable: {error:.3000}"))?;
        }
    }
    Ok(())
}

/// A transaction that took effect, or that returned a result.
struct Step<'a> {
    operation: &'a Operation,
    transaction: &'a Transaction,
    /// The version that a write created or a read returned. `None` for a read of one command.
    version: Option<usize>,
}

impl Step<'_> {
    /// Returns the client and the connection of a follower read.
    fn follower_connection(&self) -> Option<(u32, u64)> {
        match (self.transaction.kind, &self.operation.completion) {
            (TransactionKind::FollowerRead, Completion::Replies { connection, .. }) => {
                Some((self.operation.client, *connection))
            }
            _ => None,
        }
    }
}

fn check_group(operations: &[&Operation], commit_log: &[u64]) -> Result<(), String> {
    let steps = assign_versions(operations, commit_log)?;
    let mut writes = BTreeMap::new();
    let mut reads = Vec::new();
    for step in &steps {
        let versions = allowed_versions(step, &steps, commit_log.len())?;
        match step.transaction.kind {
            TransactionKind::Write(_) => drop(writes.insert(*versions.start(), step)),
            _ => reads.push((versions, step)),
        }
    }
    let mut model = Model::new();
    for version in 0..=commit_log.len() {
        if let Some(write) = writes.get(&version) {
            model.check(write)?;
        }
        let mut unexplained = Vec::new();
        for (versions, read) in reads {
            match versions.contains(&version).then(|| model.check(read)) {
                Some(Ok(())) => {}
                Some(Err(error)) if version == *versions.end() => return Err(error),
                _ => unexplained.push((versions, read)),
            }
        }
        reads = unexplained;
    }
    Ok(())
}

/// Checks the commit log against the outcomes of the writes.
fn assign_versions<'a>(
    operations: &[&'a Operation],
    commit_log: &[u64],
) -> Result<Vec<Step<'a>>, String> {
    let mut versions: BTreeMap<u64, usize> = commit_log.iter().copied().zip(1..).collect();
    if versions.len() != commit_log.len() {
        return Err(format!("a write was applied twice: {commit_log:?}"));
    }
    let mut steps = Vec::new();
    for operation in operations {
        let Invocation::Transaction(transaction) = &operation.invocation else { continue };
        let version = match (transaction.kind, &operation.completion) {
            (TransactionKind::Write(id), completion) => match (versions.remove(&id), completion) {
                (None, Completion::Refused | Completion::Unknown) => continue,
                (None, _) => return Err(format!("an acknowledged write is lost: {operation:?}")),
                (_, Completion::Refused) => {
                    return Err(format!("a refused write was applied: {operation:?}"));
                }
                (version, _) => version,
            },
            (_, Completion::Replies { version, .. }) => *version,
            _ => continue,
        };
        steps.push(Step { operation, transaction, version });
    }
    if versions.is_empty() { Ok(steps) } else { Err(format!("never written: {versions:?}")) }
}

/// Returns the versions at which `step` may have run, given the order of calls and returns.
fn allowed_versions(
    step: &Step<'_>,
    steps: &[Step<'_>],
    last_version: usize,
) -> Result<RangeInclusive<usize>, String> {
    let (mut min, mut max) = (0, last_version);
    for other in steps {
        let Some(version) = other.version else { continue };
        let is_write = |step: &Step<'_>| matches!(step.transaction.kind, TransactionKind::Write(_));
        let must_see_other = step.transaction.kind != TransactionKind::FollowerRead
            || step.follower_connection() == other.follower_connection();
        if must_see_other && other.operation.returned_at < step.operation.called_at {
            min = min.max(version + usize::from(is_write(step)));
        }
        if is_write(other) && step.operation.returned_at < other.operation.called_at {
            max = max.min(version - 1);
        }
    }
    match step.version {
        None if min <= max => Ok(min..=max),
        Some(version) if (min..=max).contains(&version) => Ok(version..=version),
        version => Err(format!(
            "version {version:?} is outside {min}..={max} in real time: {:?}",
            step.operation
        )),
    }
}

/// The sequential specification.
struct Model(Engine);

impl Model {
    fn new() -> Model {
        let mut model = Model(empty_engine([0; 16]));
        host_scripts(&mut model.0);
        model.execute(&["FUNCTION".to_owned(), "LOAD".to_owned(), library()]);
        model
    }

    /// Executes a step, and compares the replies with those that its client received.
    fn check(&mut self, step: &Step<'_>) -> Result<(), String> {
        let commands = &step.transaction.commands;
        let expected: Vec<Reply> = commands.iter().map(|args| self.execute(args)).collect();
        match &step.operation.completion {
            Completion::Replies { replies, .. } if *replies != expected => {
                Err(format!("expected {:.1000} for {:?}", format!("{expected:?}"), step.operation))
            }
            _ => Ok(()),
        }
    }

    fn execute(&mut self, args: &[String]) -> Reply {
        let (mut request, mut reply) = (Vec::new(), Vec::new());
        encode_command(&mut request, args.iter().map(String::as_bytes));
        let spans = parse_spans(&request);
        let args = Args::new(&request, &spans);
        let command = self.0.resolve(&args).expect("the workload uses known commands");
        let stamp = Stamp { now_ms: START_TIME_MS, seed: 0, engine_version: VERSION };
        let writer = &mut Writer::new(&mut reply, Protocol::Resp2);
        let read =
            ReadParams { db: 0, now_ms: 0, expiry_cutoff_ms: 0, seed: 0, updates_access: false };
        // An error is part of the reply.
        if let Run::Script(_) = command.run {
            self.0.execute_and_commit(stamp, Interests::default(), |entry, engine| {
                let _ = entry.run(engine, (0, None), command, args, writer);
            });
        } else {
            let mut entry = self.0.begin_entry(stamp, Interests::default());
            let _ = match command.run {
                Run::Read(_) => entry.read(read, command, args, writer),
                _ => entry.run(0, command, args, writer),
            };
            entry.finish();
        }
        Reply::parse(&reply).ok().flatten().expect("a command has one complete reply").0
    }
}

#[cfg(test)]
mod tests {
    use TransactionKind::{FollowerRead, Read, Write};

    use super::*;

    /// An operation that takes the logical time from `at` to `at + 1`. A write increments a
    /// counter, and a read returns it.
    fn operation(at: u64, kind: TransactionKind, version: Option<usize>, seen: i64) -> Operation {
        let (command, reply) = match kind {
            Write(_) => ("INCR", Reply::Integer(seen)),
            _ => ("GET", Reply::Bulk(seen.to_string().into_bytes())),
        };
        let commands = vec![vec![command.to_owned(), "counter".to_owned()]];
        Operation {
            client: 0,
            key: "group".into(),
            invocation: Invocation::Transaction(Transaction { kind, commands }),
            called_at: at,
            returned_at: at + 1,
            completion: Completion::Replies { version, connection: 1, replies: vec![reply] },
        }
    }

    /// Checks the writes 1 and 2 at the times 10 and 20, with `others` and `commit_log`.
    fn verdict(others: &[Operation], commit_log: &[u64]) -> Result<(), String> {
        let writes = [operation(10, Write(1), Some(1), 1), operation(20, Write(2), Some(2), 2)];
        check_group(&writes.iter().chain(others).collect::<Vec<_>>(), commit_log)
    }

    #[test]
    fn detects_lost_duplicated_reordered_and_invented_writes() {
        assert_eq!(verdict(&[], &[1, 2]), Ok(()));
        for commit_log in [&[1][..], &[1, 2, 2], &[2, 1], &[1, 2, 3]] {
            assert!(verdict(&[], commit_log).is_err(), "{commit_log:?}");
        }
    }

    #[test]
    fn only_an_unknown_write_may_go_either_way() {
        let third = |completion| [Operation { completion, ..operation(30, Write(3), None, 0) }];
        assert_eq!(verdict(&third(Completion::Unknown), &[1, 2]), Ok(()));
        assert_eq!(verdict(&third(Completion::Unknown), &[1, 2, 3]), Ok(()));
        assert!(verdict(&third(Completion::Refused), &[1, 2, 3]).is_err());
    }

    #[test]
    fn detects_stale_future_and_wrong_reads() {
        for has_version in [false, true] {
            let read = |at, seen: i64| {
                let version = has_version.then_some(seen as usize);
                verdict(&[operation(at, Read, version, seen)], &[1, 2])
            };
            assert_eq!((read(15, 1), read(25, 2)), (Ok(()), Ok(())));
            assert!(read(25, 1).is_err() && read(15, 2).is_err());
        }
        assert!(verdict(&[operation(25, Read, Some(2), 7)], &[1, 2]).is_err());
    }

    #[test]
    fn follower_reads_may_lag_but_not_go_back_on_one_connection() {
        let reads = |client| {
            let stale = Operation { client, ..operation(40, FollowerRead, Some(1), 1) };
            [operation(30, FollowerRead, Some(2), 2), stale]
        };
        assert_eq!(verdict(&reads(1), &[1, 2]), Ok(()));
        assert!(verdict(&reads(0), &[1, 2]).is_err());
    }
}
