//! Snapshot format of function libraries.
//!
//! ```text
//! 0xF5 source                    one per library, in Redis's format, ordered by name
//! quoris-functions-version       version of the cluster-wide record, in decimal
//! quoris-functions-unasked       one name in `preloaded`
//! quoris-functions-departed      one name in `predeleted`
//! ```

use alloc::string::{String, ToString as _};
use alloc::vec::Vec;

use super::{Functions, library::Header};
use crate::rdb::{FUNCTION, RdbError, save_string};
use crate::scripting::ScriptHost;

const VERSION: &str = "quoris-functions-version";
const PRELOADED: &str = "quoris-functions-unasked";
const PREDELETED: &str = "quoris-functions-departed";

impl Functions {
    /// Appends a record for each library.
    pub(crate) fn save(&self, out: &mut Vec<u8>) {
        for source in self.sources() {
            out.push(FUNCTION);
            save_string(source, out);
        }
    }

    /// Emits the cluster synchronization state as auxiliary fields.
    pub(crate) fn save_fields(&self, emit: &mut dyn FnMut(&str, &[u8])) {
        if self.version > 0 {
            emit(VERSION, self.version.to_string().as_bytes());
        }
        self.preloaded.iter().for_each(|name| emit(PRELOADED, name.as_bytes()));
        self.predeleted.iter().for_each(|name| emit(PREDELETED, name.as_bytes()));
    }

    /// Loads an auxiliary field. Returns false if the field is not about functions.
    ///
    /// # Errors
    /// Fails if the value is not in the format that [`Functions::save_fields`] writes.
    pub(crate) fn load_field(&mut self, name: &str, value: &[u8]) -> Result<bool, RdbError> {
        const BAD: RdbError = RdbError::Corrupt("function metadata field");
        if !matches!(name, VERSION | PRELOADED | PREDELETED) {
            return Ok(false);
        }
        let value = core::str::from_utf8(value).map_err(|_| BAD)?;
        match name {
            VERSION => self.version = value.parse().map_err(|_| BAD)?,
            PRELOADED => _ = self.preloaded.insert(String::from(value)),
            _ => _ = self.predeleted.insert(String::from(value)),
        }
        Ok(true)
    }

    /// Queues a library from a snapshot. It becomes callable after [`Functions::load_pending`].
    pub(crate) fn restore(&mut self, source: &[u8]) {
        self.pending_sources.push(source.to_vec());
    }

    /// Loads the libraries queued by [`Functions::restore`].
    ///
    /// # Panics
    /// Panics if a library fails to load. It loaded when its log entry was applied, so continuing
    /// without it would make this replica diverge.
    pub(crate) fn load_pending(&mut self, host: &mut dyn ScriptHost) {
        let preloaded = core::mem::take(&mut self.preloaded);
        for source in core::mem::take(&mut self.pending_sources) {
            let loaded = Header::parse(&source).and_then(|header| header.load(host));
            let installed = loaded.and_then(|library| self.install(library));
            installed.expect("a previously loaded library must load again");
        }
        self.preloaded = preloaded;
    }
}
