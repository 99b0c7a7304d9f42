//! Prefetches the memory that a batch of commands will access, before the first of them runs.
//!
//! A command on a member of a large collection can take up to seven dependent cache misses, each as
//! expensive as about a hundred instructions:
//!
//! ```text
//! slot table → bucket → entry → collection → index segment → bucket → record
//! ```
//!
//! Commands are therefore prefetched together, in rounds. Each round requests only the memory that
//! the next round reads, so the CPU overlaps the misses of all commands. Results never depend on
//! what is found, so keys are not compared: any entry that matches seven bits of the hash is used.

use crate::apply::engine::Engine;
use crate::command::spec::{BeginSearch, Group};
use crate::command::{Args, Command, PreparedKey};
use crate::keyspace::{Entry, ValueRef};
use crate::types::LookupPrefetch;
use crate::types::PREFETCH_BATCH;

/// The key, and optionally the member, that a command is about to access.
#[derive(Clone, Copy)]
pub struct PrefetchTarget<'a> {
    db: u16,
    key: PreparedKey,
    depth: Depth<'a>,
}

/// How much of a value a command is expected to access.
#[derive(Clone, Copy)]
enum Depth<'a> {
    Entry,
    /// The buffer of a small collection, or the header of a large one.
    Collection,
    /// Also this set member or hash field.
    Member(&'a [u8]),
}

impl<'a> PrefetchTarget<'a> {
    /// Returns `None` if `args` carries no precomputed key hash.
    #[inline]
    pub fn new(
        db: u16,
        group: Group,
        key: Option<PreparedKey>,
        args: impl FnOnce() -> Args<'a>,
    ) -> Option<Self> {
        let key = key?;
        let depth = match group {
            Group::Hash | Group::Set => {
                args().try_get(key.arg_index() + 1).map_or(Depth::Collection, Depth::Member)
            }
            Group::List | Group::SortedSet | Group::Geo | Group::Stream => Depth::Collection,
            _ => Depth::Entry,
        };
        Some(PrefetchTarget { db, key, depth })
    }
}

impl Engine {
    /// Prefetches the memory that up to [`PREFETCH_BATCH`] commands will access.
    pub fn prefetch(&self, upcoming: &[Option<PrefetchTarget<'_>>]) {
        let database_count = self.keyspace.database_count();
        let targets = || upcoming.iter().flatten().filter(|target| target.db < database_count);
        for target in targets() {
            self.keyspace.database(target.db).prefetch_table(target.key.slot);
        }
        let (mut collections, mut len) = ([None; PREFETCH_BATCH], 0);
        for PrefetchTarget { db, key, depth } in targets() {
            let entry = self.keyspace.database(*db).prefetch_entry(key.slot, key.hash);
            if !matches!(depth, Depth::Entry) && len < PREFETCH_BATCH {
                collections[len] = entry.zip(Some(depth));
                len += 1;
            }
        }
        if len > 0 {
            prefetch_collections(&collections[..len]);
        }
    }

    /// Computes the slot and hash of a command's first key, if that is at a fixed position.
    #[inline]
    pub(super) fn prepare_first_key(
        &self,
        command: &Command,
        args: &Args<'_>,
    ) -> Option<PreparedKey> {
        let BeginSearch::Index(index) = command.spec.key_specs[0].as_ref()?.begin else {
            return None;
        };
        Some(self.prepare_key(index, args.try_get(index)?))
    }
}

/// Runs the prefetch rounds inside collections whose entries were already prefetched.
fn prefetch_collections(collections: &[Option<(&Entry, &Depth<'_>)>]) {
    let collections = || collections.iter().flatten();
    collections().for_each(|(entry, _)| entry.value().prefetch());
    let mut lookups: [Option<LookupPrefetch<'_>>; PREFETCH_BATCH] =
        [const { None }; PREFETCH_BATCH];
    for ((entry, depth), lookup) in collections().zip(&mut lookups) {
        *lookup = match (entry.value(), depth) {
            (ValueRef::Set(set), Depth::Member(member)) => set.begin_lookup(member),
            (ValueRef::Hash(hash), Depth::Member(field)) => hash.begin_lookup(field),
            _ => None,
        };
    }
    lookups.iter_mut().flatten().for_each(LookupPrefetch::probe_index);
    lookups.iter().flatten().for_each(LookupPrefetch::prefetch_chunk);
    lookups.iter().flatten().for_each(LookupPrefetch::prefetch_record);
}

#[cfg(test)]
mod tests {
    use alloc::format;
    use alloc::vec::Vec;

    use super::*;
    use crate::{Interests, Rng, Seeds, Settings, Stamp};

    /// Returns a random command on one of eight keys, which may hold a different type.
    fn random_command(rng: &mut Rng) -> Vec<u8> {
        let key = format!("key:{}", rng.below(8));
        let member = format!("member:{}", rng.below(9000));
        let number = format!("{}", rng.below(3000));
        let long = [b'x'; 700];
        let args: &[&[u8]] = match rng.below(2000) {
            0..3 => &[b"DEL", key.as_bytes()],
            3 => &[b"SET", key.as_bytes(), b"string"],
            4 => &[b"SELECT", b"1"],
            5..8 => &[b"SELECT", b"0"],
            8..100 => &[b"HSET", key.as_bytes(), member.as_bytes(), &long],
            100..200 => &[b"SADD", key.as_bytes(), number.as_bytes()],
            200..300 => &[b"SREM", key.as_bytes(), member.as_bytes()],
            300..400 => &[b"HDEL", key.as_bytes(), member.as_bytes()],
            400..500 => &[b"LPUSH", key.as_bytes(), member.as_bytes()],
            500..1200 => &[b"SADD", key.as_bytes(), member.as_bytes(), number.as_bytes()],
            _ => &[b"HSET", key.as_bytes(), member.as_bytes(), b"value"],
        };
        let mut encoded = Vec::new();
        quoris_resp::encode_command(&mut encoded, args.iter().copied());
        encoded
    }

    #[test]
    fn prefetching_does_not_change_results() {
        let engine = || Engine::new(Settings::default(), Seeds { hash: [9; 16] });
        let (mut unbatched, mut batched) = (engine(), engine());
        let apply = |engine: &mut Engine, payload: &[u8]| {
            let mut applier = engine.begin_entry(Stamp::default(), Interests::default());
            applier.run_payload(payload).unwrap();
            applier.finish();
        };
        let mut rng = Rng::new(3);
        for _ in 0..1000 {
            // A payload begins in database 0.
            let (mut batch_payload, mut select) = (Vec::new(), Vec::new());
            for _ in 0..40 {
                let command = random_command(&mut rng);
                batch_payload.extend_from_slice(&command);
                if command[8..].starts_with(b"SELECT") {
                    select = command;
                } else {
                    apply(&mut unbatched, &[select.as_slice(), &command].concat());
                }
            }
            apply(&mut batched, &batch_payload);
        }
        let key_count = unbatched.keyspace().database(0).len();
        assert!(key_count > 4, "only {key_count} keys remain");
        assert_eq!(unbatched.digest(), batched.digest());
    }
}
