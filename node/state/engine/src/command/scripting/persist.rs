//! Snapshot format of the script cache: one auxiliary field per script, in cache order.
//!
//! ```text
//! quoris-script-loaded      added by SCRIPT LOAD: the source
//! quoris-script-evictable   added by EVAL: the source
//! ```
//!
//! Libraries of functions have records of their own: see [`crate::command::functions`].

use alloc::rc::Rc;

use super::{Script, Scripting};
use crate::keyspace::rdb::RdbError;

const LOADED: &str = "quoris-script-loaded";
const EVICTABLE: &str = "quoris-script-evictable";

impl Scripting {
    /// Emits the auxiliary fields for scripts and functions.
    pub(crate) fn save(&self, emit: &mut dyn FnMut(&str, &[u8])) {
        for cached in self.cache.iter() {
            emit(if cached.is_pinned { LOADED } else { EVICTABLE }, &cached.script.source);
        }
        self.functions.save_fields(emit);
    }

    /// Loads an auxiliary field if it is about scripts or functions.
    ///
    /// # Errors
    /// Fails if the value is not in the format that [`Scripting::save`] writes.
    pub(crate) fn load(&mut self, name: &str, value: &[u8]) -> Result<(), RdbError> {
        const CORRUPT: RdbError = RdbError::Corrupt("script");
        let parse = |source| Script::new(source).map(Rc::new).map_err(|_| CORRUPT);
        match name {
            LOADED => self.cache.insert_pinned(parse(value)?),
            EVICTABLE => self.cache.insert_evaluated(parse(value)?, []),
            _ => return self.functions.load_field(name, value),
        }
        Ok(())
    }
}
