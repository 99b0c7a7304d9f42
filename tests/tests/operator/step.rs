//! Generates the steps of a seed.

use std::fmt;

use fastrand::Rng;

use super::faults::Fault;
use super::operations::Operation;

/// The concurrent action of a second operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Concurrent {
    /// Runs the same command with the same arguments.
    Duplicate,
    /// Runs this operation, if it is possible without a prerequisite.
    Other(Operation),
}

#[derive(Clone, Copy, Debug)]
pub struct Step {
    pub operation: Operation,
    pub concurrent: Option<Concurrent>,
    pub fault: Option<Fault>,
    /// Whether a command that the fault has interrupted is run again, or is abandoned.
    pub resumes: bool,
    /// The seed of the arguments and delays.
    pub seed: u64,
}

impl Step {
    pub fn undisturbed(operation: Operation, seed: u64) -> Step {
        Step { operation, concurrent: None, fault: None, resumes: true, seed }
    }

    fn random(operation: Operation, rng: &mut Rng) -> Step {
        let other = rng.choice(Operation::CONCURRENT).expect("the list is not empty");
        let concurrent = match rng.u8(..10) {
            0 if operation.changes_layout() => Some(Concurrent::Duplicate),
            // A migration would wait for the throttled or paused one.
            _ if operation.controls_jobs() && other.moves_slots() => None,
            // A node that has been removed cannot be repaired.
            _ if operation == Operation::Repair && other.changes_layout() => None,
            // Other commands need a quorum, or would change the set of survivors.
            _ if operation == Operation::Recover => None,
            0..=2 => Some(Concurrent::Other(other)),
            _ => None,
        };
        let fault = rng.choice(Fault::ALL).filter(|_| rng.u8(..5) > 0);
        // The command names the survivors, so they must keep their data.
        let loses_data = |fault: &Fault| matches!(fault, Fault::Wipe | Fault::Lose);
        let fault = fault.filter(|fault| operation != Operation::Recover || !loses_data(fault));
        Step { operation, concurrent, fault, resumes: rng.u8(..3) > 0, seed: rng.u64(..) }
    }
}

/// Returns an endless sequence in rounds, each of which has every operation once.
pub fn steps(mut rng: Rng) -> impl Iterator<Item = Step> {
    let round = move || {
        let mut operations = Operation::ALL;
        rng.shuffle(&mut operations);
        operations.map(|operation| Step::random(operation, &mut rng))
    };
    std::iter::repeat_with(round).flatten()
}

impl fmt::Display for Step {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:?}", self.operation)?;
        match self.concurrent {
            Some(Concurrent::Duplicate) => write!(out, " twice at once")?,
            Some(Concurrent::Other(other)) => write!(out, " with {other:?}")?,
            None => {}
        }
        let Some(fault) = self.fault else { return Ok(()) };
        write!(out, ", {fault:?}, {}", if self.resumes { "resumed" } else { "abandoned" })
    }
}
