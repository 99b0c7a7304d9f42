//! Work budgets for incremental background tasks.
//!
//! Background work (active expiration, snapshots, digests) must not delay clients. Each task is
//! therefore a cursor that advances in small steps, and the caller sets the budget of each step.
//! The engine has no clock, so it counts work instead of timing it. The count is
//! machine-independent, which lets tests assert that a step stays within its budget.
//!
//! One *unit* is one entry or element visited, or 64 bytes copied: roughly 10 to 100 ns.

/// Bytes that can be copied in about the time it takes to visit one entry.
const BYTES_PER_UNIT: usize = 64;

/// Units for one allocation and one deallocation.
pub(crate) const UNITS_PER_MOVE: usize = 4;

/// The limit and consumption of one step, in work units.
#[derive(Clone, Copy, Debug)]
pub struct WorkBudget {
    used: usize,
    limit: usize,
}

impl WorkBudget {
    /// Creates a budget of `limit` units. A step starts nothing new once it is exhausted, but
    /// finishes the current item.
    pub const fn with_limit(limit: usize) -> Self {
        WorkBudget { used: 0, limit }
    }

    /// Charges visited entries or elements.
    #[inline]
    pub fn charge(&mut self, units: usize) {
        self.used += units;
    }

    /// Charges copied bytes, capped at the remaining budget. Clients choose the size of an element
    /// and it cannot be split, so a large one does not count as an overrun.
    #[inline]
    pub fn charge_bytes(&mut self, bytes: usize) {
        self.charge_indivisible(bytes / BYTES_PER_UNIT);
    }

    /// Charges the reallocation of `bytes`.
    pub(crate) fn charge_move(&mut self, bytes: usize) {
        self.charge(UNITS_PER_MOVE);
        self.charge_bytes(bytes);
    }

    /// Charges work that could not be split, capped at the remaining budget.
    #[inline]
    pub(crate) fn charge_indivisible(&mut self, units: usize) {
        self.used += units.min(self.limit.saturating_sub(self.used));
    }

    #[inline]
    pub fn is_exhausted(&self) -> bool {
        self.used >= self.limit
    }

    pub fn used(&self) -> usize {
        self.used
    }
}
