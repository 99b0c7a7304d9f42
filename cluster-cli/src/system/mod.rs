//! Services of the local operating system.

mod node_binary;
mod signals;

use rand::{TryRngCore, rngs::OsRng};

pub use self::node_binary::node_binary;
pub use self::signals::ShutdownSignals;
use crate::error::{CliError, CliResult};

/// Returns random bytes from the operating system's secure generator.
pub fn random_bytes<const COUNT: usize>() -> CliResult<[u8; COUNT]> {
    let mut bytes = [0; COUNT];
    OsRng.try_fill_bytes(&mut bytes).map_err(|error| {
        CliError::aborted(format!("cannot get random bytes from the operating system: {error}"))
    })?;
    Ok(bytes)
}
