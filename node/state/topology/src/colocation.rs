//! Changes the [colocation rules](quoris_types::colocation).
//!
//! A rule changes the slot of its keys, so it must not take effect while they exist on a shard that
//! would not own them afterwards.
//!
//! ```text
//! Colocate          marks the scope as pending
//!   ──► each leader logs that version, which blocks the keys of the scope, and searches for them
//!   ──► FollowColocation reports the version and whether the shard has such keys
//!   ──► the last report decides: the next version has the change or not, and nothing pending
//!   ──► each leader logs that version, which unblocks the keys, and reports it
//! ```
//!
//! No slots migrate while a change is pending, so only the shards that own slots have to report.

use alloc::string::ToString as _;
use alloc::vec::Vec;

use quoris_types::colocation::{Colocation, RULES_MAX, Rule, Scope};
use quoris_types::{SLOT_COUNT, Slot};
use serde::{Deserialize, Serialize};

use crate::change::ChangeError;
use crate::id::ShardId;
use crate::topology::{Shard, Topology};

/// The version of the colocation rules that a shard has applied.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ColocationReport {
    pub version: u64,
    /// The shard has keys in the pending scope of that version.
    pub has_keys: bool,
}

impl Topology {
    pub fn colocation(&self) -> &Colocation {
        &self.colocation
    }

    /// Whether every shard that owns slots has applied the current version of the rules.
    pub fn is_colocation_applied(&self) -> bool {
        self.slot_owners().all(|shard| shard.colocation.version >= self.colocation.version)
    }

    fn slot_owners(&self) -> impl Iterator<Item = &Shard> {
        self.shards.iter().filter(|shard| !self.slots_of(shard.id).is_empty())
    }

    /// Starts to add or remove a rule, or cancels the opposite change. Returns whether the topology
    /// has changed.
    pub(crate) fn colocate(&mut self, scope: Scope, is_enabled: bool) -> Result<bool, ChangeError> {
        let Colocation { rules, pending, .. } = &self.colocation;
        let is_in_effect = self.colocation.rule(&scope).is_some() == is_enabled;
        if pending.as_ref() == Some(&scope) {
            if is_in_effect {
                self.end_colocation_change();
            }
            return Ok(is_in_effect);
        }
        if is_in_effect {
            return Ok(false);
        }
        if let Some(pending) = pending {
            return Err(ChangeError::ColocationPending(pending.clone()));
        }
        if let Some(rule) = rules.iter().find(|rule| is_enabled && rule.scope.overlaps(&scope)) {
            return Err(ChangeError::RuleOverlap(rule.scope.clone()));
        }
        if is_enabled && rules.len() >= RULES_MAX {
            return Err(ChangeError::TooManyRules);
        }
        if let Some(job) = self.migrations.first() {
            return Err(ChangeError::MigrationInProgress(job.id));
        }
        if self.assigned_slot_count() == 0 {
            return Err(ChangeError::NoSlots);
        }
        self.colocation.pending = Some(scope);
        self.colocation.version += 1;
        Ok(true)
    }

    /// Records a shard's report, and decides the pending change if it was the last. Returns whether
    /// the topology has changed.
    pub(crate) fn follow_colocation(
        &mut self,
        id: ShardId,
        report: ColocationReport,
    ) -> Result<bool, ChangeError> {
        let version = self.colocation.version;
        let shard = self.shard_mut(id)?;
        if report.version != version || shard.colocation.version >= version {
            return Ok(false);
        }
        shard.colocation = report;
        if let Some(scope) = self.colocation.pending.clone()
            && self.is_colocation_applied()
        {
            self.decide_colocation(scope);
            self.end_colocation_change();
        }
        Ok(true)
    }

    /// Adds or removes the rule for `scope`, unless existing keys would change their shard.
    fn decide_colocation(&mut self, scope: Scope) {
        let holders: Vec<ShardId> =
            self.slot_owners().filter(|it| it.colocation.has_keys).map(|it| it.id).collect();
        if self.colocation.rule(&scope).is_some() {
            if holders.is_empty() || self.slot_owners().count() == 1 {
                self.colocation.rules.retain(|rule| rule.scope != scope);
            }
            return;
        }
        let preferred = Slot::of_key(scope.to_string().as_bytes());
        let slots = Slot::all().chain(Slot::all()).skip(preferred.index()).take(SLOT_COUNT);
        let possible = slots.filter(|slot| {
            self.shard_of(*slot).is_some_and(|owner| holders.iter().all(|it| *it == owner.id))
        });
        // Rules that share a slot could never migrate to different shards.
        let slot =
            possible.min_by_key(|slot| self.colocation.rules.iter().any(|it| it.slot == *slot));
        self.colocation.rules.extend(slot.map(|slot| Rule { scope, slot }));
    }

    /// Ends the pending change, if there is one.
    pub(crate) fn end_colocation_change(&mut self) {
        if self.colocation.pending.take().is_some() {
            self.colocation.version += 1;
        }
    }

    /// Replaces the rules with a shard's newer ones. Returns whether they were newer.
    pub(crate) fn adopt_colocation(&mut self, colocation: Colocation) -> bool {
        let is_newer = colocation.version > self.colocation.version;
        if is_newer {
            self.colocation = colocation;
            self.end_colocation_change();
        }
        is_newer
    }
}
