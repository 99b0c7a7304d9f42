//! Services of the local operating system.

pub mod node_binary;
pub mod signals;

use rand::{TryRngCore, rngs::OsRng};

use crate::error::{CliError, CliResult};

/// Returns random bytes from the operating system's secure generator.
pub fn random_bytes<const COUNT: usize>() -> CliResult<[u8; COUNT]> {
    let mut bytes = [0; COUNT];
    OsRng.try_fill_bytes(&mut bytes).map_err(|error| {
        CliError::aborted(format!("cannot get random bytes from the operating system: {error}"))
    })?;
    Ok(bytes)
}
