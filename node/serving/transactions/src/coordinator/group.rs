//! Decides which of the requests that can start share a transaction.

use std::collections::{BTreeMap, BTreeSet};

use quoris_topology::ShardId;

use super::request::{Class, Request};
use crate::ClientId;
use crate::locks::{LockId, Mode, NameHash};

/// A transaction takes no further requests once it has this many keys, or bytes of commands.
const KEYS_MAX: usize = 2048;
const BYTES_MAX: usize = 256 << 10;

/// Requests that will start as one transaction.
#[derive(Default)]
pub(super) struct Group {
    pub(super) requests: Vec<Request>,
    pub(super) shards: Vec<ShardId>,
    /// Queued clients that watch a key that the group writes, with the shards of their watches. Those
    /// are checked too, so that the losers of a race fail together instead of one after another.
    pub(super) rivals: Vec<(ClientId, Vec<ShardId>)>,
    key_count: usize,
    bytes: usize,
    /// For `Class::Move`, the index of a request with each key.
    movers: BTreeMap<LockId, usize>,
    // The rest is kept only for `Class::Dependent`.
    copied: BTreeSet<LockId>,
    not_copied: BTreeSet<LockId>,
    written: BTreeSet<NameHash>,
}

impl Group {
    pub(super) fn add(&mut self, request: Request) {
        if self.shards != request.shards {
            let all: BTreeSet<_> = self.shards.iter().chain(&request.shards).copied().collect();
            self.shards = all.into_iter().collect();
        }
        self.key_count += request.keys.len() + request.undeclared.len();
        self.bytes += request.size_bytes() + request.undeclared_bytes;
        for key in request.all_keys().take_while(|_| request.class == Class::Dependent) {
            let is_copied = request.copied.contains(&key.id);
            (if is_copied { &mut self.copied } else { &mut self.not_copied }).insert(key.id);
            self.written.extend((key.mode == Mode::Exclusive).then_some(NameHash::of_lock(key.id)));
        }
        if request.class == Class::Move {
            self.movers.extend(request.keys.iter().map(|key| (key.id, self.requests.len())));
        }
        self.requests.push(request);
    }

    /// Notes a request that stays queued, if it is a rival.
    pub(super) fn add_rival(&mut self, request: &Request) {
        // The failures of new rivals must not abort the same requests forever.
        if request.class == Class::Dependent
            && !self.requests[0].retry.follows_failed_watch
            && self.rivals.len() < KEYS_MAX
            && self.writes_watched_key(request)
        {
            self.rivals.push((request.options.client, request.options.watched.clone()));
        }
    }

    fn accepts(&self, request: &Request) -> bool {
        let first = &self.requests[0];
        let is_alone = |it: &Request| it.class == Class::Alone || it.retry.is_alone;
        let kind = |it: &Request| {
            let retry = (it.retry.is_large, it.retry.follows_failed_watch, it.retry.is_scouted);
            (it.options.acl_version, it.colocation_version, it.is_separable(), retry)
        };
        !(is_alone(first) || is_alone(request))
            && (first.class, kind(first)) == (request.class, kind(request))
            && self.key_count < KEYS_MAX
            && self.bytes < BYTES_MAX
            && match request.class {
                Class::Dependent => {
                    self.copies_same_keys(request) && !self.writes_watched_key(request)
                }
                Class::Move => self.is_repeated_or_unrelated(request),
                _ => true,
            }
    }

    /// The element that a move takes is known only if equal moves alone precede it on its keys.
    fn is_repeated_or_unrelated(&self, request: &Request) -> bool {
        let mover = request.keys.iter().find_map(|key| self.movers.get(&key.id));
        mover.is_none_or(|at| self.requests[*at].has_same_calls(request))
    }

    /// All commands of a key must run in one place.
    fn copies_same_keys(&self, request: &Request) -> bool {
        request.all_keys().all(|key| {
            let is_copied = request.copied.contains(&key.id);
            !(if is_copied { &self.not_copied } else { &self.copied }).contains(&key.id)
        })
    }

    /// Watches are checked before any request of the transaction has written.
    fn writes_watched_key(&self, request: &Request) -> bool {
        request.options.watched_names.iter().flatten().any(|name| self.written.contains(name))
    }

    fn conflicts_with(&self, request: &Request) -> bool {
        self.requests.iter().any(|it| request.locks.conflicts_with(&it.locks))
    }
}

/// Returns the index of the group that a request joins, which may be a new one, or `None` if it must
/// wait. Without a conflict it joins only a group with the same shards, so that it does not depend
/// on any others.
pub(super) fn choose(groups: &[Group], request: &Request) -> Option<usize> {
    let similar = groups.iter().position(|it| it.shards == request.shards && it.accepts(request));
    let conflicts = |at: &usize| groups[*at].conflicts_with(request);
    let mut others = (0..groups.len()).filter(|at| Some(*at) != similar).filter(conflicts);
    let Some(at) = others.next() else { return similar.or(Some(groups.len())) };
    let is_only = || others.chain(similar.filter(conflicts)).next().is_none();
    (groups[at].accepts(request) && is_only()).then_some(at)
}
