//! What an `EXEC` can ask of keys before it runs: `IFEQ`, `IFNE`, `NX` and `XX`. The rules are those
//! of Valkey 9.2.
//!
//! The leader judges, as for watched keys: by the applied state, once nothing is under way that may
//! change one of the keys. So what held when the transaction was proposed holds when it is applied.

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

/// What all the conditions of an `EXEC` are about.
#[derive(Debug, Default)]
pub(crate) struct Conditions {
    keys: Vec<WatchedKey>,
    /// For each key, what it has to be.
    wanted: Vec<Wanted>,
}

#[derive(Debug)]
enum Wanted {
    Equal(Vec<u8>),
    Different(Vec<u8>),
    Missing,
    Present,
}

impl Conditions {
    /// Reads the words behind `EXEC`, which are about keys of a database.
    ///
    /// # Errors
    /// That they are no conditions.
    pub(crate) fn parse(args: &Args<'_>, db: u16) -> Result<Conditions> {
        let mut conditions = Conditions::default();
        let mut words = args.from(1);
        while let Some(word) = words.next() {
            let key = words.next().ok_or(BAD_SYNTAX)?;
            let mut value = || words.next().map(<[u8]>::to_vec).ok_or(BAD_SYNTAX);
            let wanted = match word.to_ascii_lowercase().as_slice() {
                b"ifeq" => Wanted::Equal(value()?),
                b"ifne" => Wanted::Different(value()?),
                b"nx" => Wanted::Missing,
                b"xx" => Wanted::Present,
                _ => return Err(BAD_SYNTAX),
            };
            conditions.keys.push(WatchedKey::new(db, key, KeyState::Missing));
            conditions.wanted.push(wanted);
        }
        Ok(conditions)
    }

    /// Whether there are none.
    pub(crate) fn are_none(&self) -> bool {
        self.keys.is_empty()
    }

    /// The keys that they are about.
    pub(crate) fn keys(&self) -> &[WatchedKey] {
        &self.keys
    }

    /// The slots of the keys.
    pub(crate) fn slots(&self) -> impl Iterator<Item = Slot> {
        self.keys.iter().map(|watched| Slot::of_key(&watched.key))
    }

    /// Whether one of the keys exists in the applied state but has expired at `now_ms`.
    pub(crate) fn has_pending_expiry(&self, engine: &Engine, now_ms: u64) -> bool {
        self.keys.iter().any(|WatchedKey { db, key, .. }| {
            engine.key_state(*db, key, 0) != engine.key_state(*db, key, now_ms)
        })
    }

    /// Whether all of them hold at a time, and whether a key will expire.
    ///
    /// # Errors
    /// `WRONGTYPE`, where a string is wanted.
    pub(crate) fn hold(&self, engine: &Engine, now_ms: u64) -> Result<(bool, bool)> {
        let (mut hold, mut expire) = (true, false);
        for (watched, wanted) in self.keys.iter().zip(&self.wanted) {
            let state = engine.key_state(watched.db, &watched.key, now_ms);
            expire |= matches!(state, KeyState::Live { expire_at_ms: Some(_) });
            let is_there = matches!(state, KeyState::Live { .. });
            let is = |value| engine.holds_string(watched.db, &watched.key, value);
            hold &= match wanted {
                Wanted::Equal(value) => is_there && is(value)?,
                Wanted::Different(value) => !is_there || !is(value)?,
                Wanted::Missing => !is_there,
                Wanted::Present => is_there,
            };
        }
        Ok((hold, expire))
    }
}
