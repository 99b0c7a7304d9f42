//! Job retention checker: a job that is pushed more than a second after the gateway of its only
//! consumer has vanished stays in its list.
//!
//! Source: the bound on the effect of a failed holder in Gray and Cheriton, "Leases: An Efficient
//! Fault-Tolerant Mechanism for Distributed File Cache Consistency", SOSP 1989.

use std::time::Duration;

use quoris_resp::Reply;
use tokio::time::sleep;

use crate::client::{Client, Outcome};

const SILENCE_MAX: Duration = Duration::from_secs(1);

/// Must be called when the gateway of the client that is blocked on `key` vanishes.
///
/// # Panics
/// Panics if the job is popped.
pub async fn check(mut producer: Client, key: &str) {
    let silence = sleep(SILENCE_MAX);
    // This finds the leader, so that the push comes right after the bound.
    producer.request(&["LLEN", key]).await;
    silence.await;
    if producer.request(&["RPUSH", key, "job"]).await == Outcome::Reply(Reply::Integer(1)) {
        assert!(
            producer.request(&["LLEN", key]).await != Outcome::Reply(Reply::Integer(0)),
            "the job in {key} was popped for a gateway that had vanished"
        );
    }
}
