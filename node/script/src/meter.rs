//! The step budget and other per-script state.
//!
//! A script has a budget of *steps*. A Lua instruction costs one step. A command costs
//! [`CALL_STEPS`], plus one step per [`BYTES_PER_STEP`] bytes of arguments and reply. Library
//! functions are charged for the bytes that they process. Lua counts instructions exactly, so a
//! script is aborted at the same instruction on every replica. Redis instead lets other clients
//! kill a script after a timeout, which would stop it at a different point on each replica.

use std::cell::{Cell, RefCell};

use quoris_engine::scripting::MEMORY_LIMIT_MAX;
use quoris_resp::Protocol;

use crate::libraries::JsonSettings;

/// Roughly one or two seconds of execution. Library loading gets a fraction of this. The budget of
/// scripts is a shard setting.
pub(crate) const STEPS_MAX: i64 = 100_000_000;
/// The number of instructions between budget checks.
pub(crate) const HOOK_PERIOD: u32 = 1000;
/// The base cost of a command, in steps.
pub(crate) const CALL_STEPS: i64 = 100;
pub(crate) const BYTES_PER_STEP: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AbortReason {
    /// The script exhausted its step budget.
    Steps,
    /// The script exceeded the memory limit.
    Memory,
    /// The script was killed, for example by `SCRIPT KILL`.
    Killed,
}

/// The state of the running script.
#[derive(Debug)]
pub(crate) struct Meter {
    budget: Cell<i64>,
    remaining: Cell<i64>,
    /// Bytes; see [`quoris_engine::scripting::memory_limit`].
    pub memory_limit: Cell<usize>,
    abort_reason: Cell<Option<AbortReason>>,
    /// The source and line at which the script was killed.
    killed_at: RefCell<Option<(String, usize)>>,
    /// The 48-bit state of the `math.random` generator.
    random: Cell<u64>,
    /// The protocol selected with `redis.setresp`.
    pub protocol: Cell<Protocol>,
    /// Whether `tostring` has assigned sequence numbers to objects in place of their addresses. The
    /// numbering must then be reset after the script.
    pub has_numbered_objects: Cell<bool>,
    /// Whether the interpreter was created for this script alone, so that its memory usage is
    /// deterministic.
    pub is_dedicated: bool,
    /// The script's `cjson` settings.
    pub json: JsonSettings,
}

impl Meter {
    pub(crate) fn new(is_dedicated: bool) -> Self {
        Meter {
            budget: Cell::new(STEPS_MAX),
            remaining: Cell::new(STEPS_MAX),
            memory_limit: Cell::new(MEMORY_LIMIT_MAX),
            abort_reason: Cell::new(None),
            killed_at: RefCell::default(),
            random: Cell::new(0),
            protocol: Cell::new(Protocol::Resp2),
            has_numbered_objects: Cell::new(false),
            is_dedicated,
            json: JsonSettings::default(),
        }
    }

    /// Resets the state for a new script with `budget` steps.
    pub(crate) fn reset(&self, seed: u64, budget: i64) {
        self.budget.set(budget);
        self.remaining.set(budget);
        self.abort_reason.set(None);
        self.random.set(seed & RANDOM_MASK);
        self.protocol.set(Protocol::Resp2);
        self.json.reset();
    }

    /// Deducts `steps` from the budget. Returns true if the script is aborted, for this or any
    /// other reason.
    pub(crate) fn charge(&self, steps: i64) -> bool {
        let remaining = self.remaining.get().saturating_sub(steps);
        self.remaining.set(remaining);
        if remaining < 0 {
            self.abort(AbortReason::Steps);
        }
        self.abort_reason.get().is_some()
    }

    /// Like [`Self::charge`], for processing `bytes` bytes.
    pub(crate) fn charge_bytes(&self, bytes: usize) -> bool {
        self.charge((bytes / BYTES_PER_STEP) as i64)
    }

    /// Charges one step of a library function.
    ///
    /// # Errors
    /// Fails if the script has been aborted.
    pub(crate) fn charge_step(&self) -> Result<(), &'static str> {
        if self.charge(1) { Err("budget") } else { Ok(()) }
    }

    /// Returns the number of steps used so far.
    pub(crate) fn steps_used(&self) -> i64 {
        self.budget.get() - self.remaining.get()
    }

    /// Aborts the script as killed at `location`, unless it is already aborted.
    pub(crate) fn kill(&self, location: Option<(String, usize)>) {
        if self.abort_reason().is_none() {
            self.killed_at.replace(location);
            self.abort(AbortReason::Killed);
        }
    }

    pub(crate) fn budget(&self) -> i64 {
        self.budget.get()
    }

    pub(crate) fn killed_at(&self) -> Option<(String, usize)> {
        self.killed_at.borrow().clone()
    }

    /// Marks the script as aborted. The first reason is kept.
    pub(crate) fn abort(&self, reason: AbortReason) {
        self.abort_reason.set(self.abort_reason.get().or(Some(reason)));
    }

    pub(crate) fn abort_reason(&self) -> Option<AbortReason> {
        self.abort_reason.get()
    }

    /// Implements `math.randomseed` with the same seeding as Redis's generator.
    pub(crate) fn seed_random(&self, seed: i32) {
        self.random.set(u64::from(seed as u32) << 16 | 0x330e);
    }

    /// Returns the next 31 random bits, as `lrand48` does.
    pub(crate) fn random(&self) -> u32 {
        let next = self.random.get().wrapping_mul(0x5_deec_e66d).wrapping_add(0xb) & RANDOM_MASK;
        self.random.set(next);
        (next >> 17) as u32
    }
}

const RANDOM_MASK: u64 = (1 << 48) - 1;
