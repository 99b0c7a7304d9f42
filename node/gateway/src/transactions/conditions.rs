//! Conditions on `EXEC`: `IFEQ`, `IFNE`, `NX` and `XX`, as in Valkey 9.2.
//!
//! As for watched keys, the leader evaluates them against the applied state once no write in flight
//! can change their keys. A condition that held at the proposal therefore still holds when the
//! entry is applied.

use quoris_engine::spec::{Arg, block, key, one_of, string};
use quoris_engine::{Args, CommandError, Engine, KeyState, Result, Slot};

use super::watch::WatchedKey;

const BAD_SYNTAX: CommandError = CommandError::fixed("ERR invalid check condition syntax");

/// `[IFEQ key value | IFNE key value | NX key | XX key …]`
pub(super) const CONDITIONS: Arg = one_of(
    "condition",
    &[
        block("ifeq", &[key("key"), string("value")]).after("IFEQ"),
        block("ifne", &[key("key"), string("value")]).after("IFNE"),
        key("key").after("NX"),
        key("key").after("XX"),
    ],
)
.optional()
.multiple();

/// The conditions of one `EXEC`.
#[derive(Debug, Default)]
pub(crate) struct Conditions {
    keys: Vec<WatchedKey>,
    /// The condition on the key with the same index.
    predicates: Vec<Predicate>,
}

#[derive(Debug)]
enum Predicate {
    Equal(Vec<u8>),
    Different(Vec<u8>),
    Missing,
    Present,
}

impl Conditions {
    /// Parses the arguments of `EXEC`. The keys refer to database `db`.
    ///
    /// # Errors
    /// Fails on invalid syntax.
    pub(crate) fn parse(args: &Args<'_>, db: u16) -> Result<Conditions> {
        let mut conditions = Conditions::default();
        let mut rest = args.from(1);
        while let Some(keyword) = rest.next() {
            let key = rest.next().ok_or(BAD_SYNTAX)?;
            let mut value = || rest.next().map(<[u8]>::to_vec).ok_or(BAD_SYNTAX);
            let predicate = match keyword.to_ascii_lowercase().as_slice() {
                b"ifeq" => Predicate::Equal(value()?),
                b"ifne" => Predicate::Different(value()?),
                b"nx" => Predicate::Missing,
                b"xx" => Predicate::Present,
                _ => return Err(BAD_SYNTAX),
            };
            conditions.keys.push(WatchedKey::new(db, key, KeyState::Missing));
            conditions.predicates.push(predicate);
        }
        Ok(conditions)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    pub(crate) fn keys(&self) -> &[WatchedKey] {
        &self.keys
    }

    pub(crate) fn slots(&self) -> impl Iterator<Item = Slot> {
        self.keys.iter().map(|watched| Slot::of_key(&watched.key))
    }

    /// Whether one of the keys exists in the applied state but has expired at `now_ms`.
    pub(crate) fn has_pending_expiry(&self, engine: &Engine, now_ms: u64) -> bool {
        self.keys.iter().any(|WatchedKey { db, key, .. }| {
            engine.key_state(*db, key, 0) != engine.key_state(*db, key, now_ms)
        })
    }

    /// Returns whether all conditions hold at `now_ms`, and whether any of the keys has a TTL.
    ///
    /// # Errors
    /// `WRONGTYPE` if `IFEQ` or `IFNE` names a key that is not a string.
    pub(crate) fn evaluate(&self, engine: &Engine, now_ms: u64) -> Result<(bool, bool)> {
        let (mut all_hold, mut has_ttl) = (true, false);
        for (watched, predicate) in self.keys.iter().zip(&self.predicates) {
            let state = engine.key_state(watched.db, &watched.key, now_ms);
            has_ttl |= matches!(state, KeyState::Live { expire_at_ms: Some(_) });
            let exists = matches!(state, KeyState::Live { .. });
            let has_value = |value| engine.holds_string(watched.db, &watched.key, value);
            all_hold &= match predicate {
                Predicate::Equal(value) => exists && has_value(value)?,
                Predicate::Different(value) => !exists || !has_value(value)?,
                Predicate::Missing => !exists,
                Predicate::Present => exists,
            };
        }
        Ok((all_hold, has_ttl))
    }
}
