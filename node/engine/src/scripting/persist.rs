//! Snapshot format of the script cache: one auxiliary field per script, in cache order.
//!
//! ```text
//! quoris-script-loaded      added by SCRIPT LOAD: the source
//! quoris-script-evaluated   added by EVAL: the use counter at its last use (8 bytes), the source
//! ```
//!
//! Libraries of functions have records of their own: see [`crate::functions`].

use alloc::rc::Rc;

use super::{Script, Scripting};
use crate::rdb::RdbError;

const LOADED: &str = "quoris-script-loaded";
const EVALUATED: &str = "quoris-script-evaluated";

impl Scripting {
    /// Emits the auxiliary fields for scripts and functions.
    pub(crate) fn save(&self, emit: &mut dyn FnMut(&str, &[u8])) {
        for cached in self.cache.iter() {
            let source = &cached.script.source;
            match cached.last_use {
                0 => emit(LOADED, source),
                last_use => emit(EVALUATED, &[&last_use.to_le_bytes(), &source[..]].concat()),
            }
        }
        self.functions.save_fields(emit);
    }

    /// Loads an auxiliary field. Returns false if it is not about scripts or functions.
    ///
    /// # Errors
    /// Fails if the value is not in the format that [`Scripting::save`] writes.
    pub(crate) fn load(&mut self, name: &str, value: &[u8]) -> Result<bool, RdbError> {
        const CORRUPT: RdbError = RdbError::Corrupt("script");
        let (last_use, source) = match name {
            LOADED => (0, value),
            EVALUATED => {
                let (last_use, source) = value.split_first_chunk::<8>().ok_or(CORRUPT)?;
                (u64::from_le_bytes(*last_use), source)
            }
            _ => return self.functions.load_field(name, value),
        };
        let script = Script::new(source).map_err(|_| CORRUPT)?;
        self.cache.restore(Rc::new(script), last_use);
        Ok(true)
    }
}
