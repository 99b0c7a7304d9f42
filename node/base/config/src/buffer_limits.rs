//! `client-output-buffer-limit`: limits on the unsent output of a client.

use std::fmt;

use quoris_resp::parse_i64;

use super::{
    error::ValueError,
    value::{parse_memory, print_memory},
};

/// A class of clients that has its own output buffer limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientClass {
    /// Clients that are neither replicas nor subscribers.
    Normal,
    /// Redis replicas connected through `PSYNC`.
    Replica,
    /// Pub/sub subscribers.
    PubSub,
}

/// The output buffer size at which a client is disconnected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BufferLimit {
    /// The client is disconnected as soon as it exceeds this size. Zero disables the limit.
    pub hard_bytes: u64,
    /// The client is disconnected after exceeding this size for `soft_seconds`. Zero disables the
    /// limit.
    pub soft_bytes: u64,
    /// How long the soft limit may be exceeded, in seconds.
    pub soft_seconds: u64,
}

/// Output buffer limits for all client classes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BufferLimits([BufferLimit; 3]);

impl BufferLimits {
    pub fn for_class(&self, class: ClientClass) -> BufferLimit {
        self.0[class as usize]
    }

    /// Returns a copy updated from `args`, which holds groups of `<class> <hard> <soft> <seconds>`.
    pub(super) fn with_updates(&self, args: &[&str]) -> Result<BufferLimits, ValueError> {
        let mut limits = *self;
        let (groups, []) = args.as_chunks::<4>() else {
            return Err("Wrong number of arguments in buffer limit configuration.".into());
        };
        for [class, hard, soft, seconds] in groups {
            let class = match class.to_ascii_lowercase().as_str() {
                "normal" => ClientClass::Normal,
                "replica" | "slave" => ClientClass::Replica,
                "pubsub" => ClientClass::PubSub,
                _ => {
                    return Err(
                        "Invalid client class specified in buffer limit configuration.".into()
                    );
                }
            };
            limits.0[class as usize] = parse_limit(hard, soft, seconds).ok_or(
                "Error in hard, soft or soft_seconds setting in buffer limit configuration.",
            )?;
        }
        Ok(limits)
    }

    /// Yields, per class, the directive's arguments and whether they equal the default.
    pub(super) fn lines(&self) -> impl Iterator<Item = (String, bool)> {
        let defaults = BufferLimits::default().0;
        let classes = self.0.into_iter().zip(["normal", "replica", "pubsub"]);
        classes.zip(defaults).map(|((limit, class), default)| {
            let bytes = |bytes: u64| print_memory(bytes as i64);
            let (hard, soft) = (bytes(limit.hard_bytes), bytes(limit.soft_bytes));
            (format!("{class} {hard} {soft} {}", limit.soft_seconds), limit == default)
        })
    }
}

fn parse_limit(hard: &str, soft: &str, seconds: &str) -> Option<BufferLimit> {
    Some(BufferLimit {
        hard_bytes: parse_memory(hard)?.try_into().ok()?,
        soft_bytes: parse_memory(soft)?.try_into().ok()?,
        soft_seconds: parse_i64(seconds.as_bytes())?.try_into().ok()?,
    })
}

impl Default for BufferLimits {
    fn default() -> Self {
        let limit = |hard_bytes, soft_bytes, soft_seconds| BufferLimit {
            hard_bytes,
            soft_bytes,
            soft_seconds,
        };
        BufferLimits([limit(0, 0, 0), limit(256 << 20, 64 << 20, 60), limit(32 << 20, 8 << 20, 60)])
    }
}

impl fmt::Display for BufferLimits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // As in Redis, the replica class is printed as "slave", which existing tools expect.
        for (index, (limit, class)) in self.0.iter().zip(["normal", "slave", "pubsub"]).enumerate()
        {
            let separator = if index == 0 { "" } else { " " };
            let BufferLimit { hard_bytes, soft_bytes, soft_seconds } = limit;
            write!(f, "{separator}{class} {hard_bytes} {soft_bytes} {soft_seconds}")?;
        }
        Ok(())
    }
}
