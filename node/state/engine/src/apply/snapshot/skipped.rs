//! Parts of an RDB file that are left out without losing a key that a client could read.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::keyspace::rdb::ModuleName;

/// How many module names are kept for the report.
const MODULES_MAX: usize = 16;

/// The parts of a file that were skipped.
#[derive(Clone, Debug, Default)]
pub struct Skipped {
    empty_keys: u64,
    scripts: u64,
    modules: Vec<ModuleName>,
}

impl Skipped {
    pub(super) fn record_empty_key(&mut self) {
        self.empty_keys += 1;
    }

    /// Redis before 7.0 saves its script cache in auxiliary fields named `lua`.
    pub(super) fn record_auxiliary(&mut self, name: &[u8]) {
        self.scripts += u64::from(name == b"lua");
    }

    pub(super) fn record_module_data(&mut self, module: ModuleName) {
        if self.modules.len() < MODULES_MAX && !self.modules.contains(&module) {
            self.modules.push(module);
        }
    }

    /// A list for the log, or `None` if nothing was skipped.
    pub fn summary(&self) -> Option<String> {
        let counts = [(self.empty_keys, "empty keys"), (self.scripts, "cached Lua scripts")];
        let counts = counts.into_iter().filter(|(count, _)| *count > 0);
        let mut parts: Vec<String> =
            counts.map(|(count, label)| format!("{count} {label}")).collect();
        parts.extend(self.modules.iter().map(|name| format!("auxiliary data of module {name}")));
        (!parts.is_empty()).then(|| parts.join(", "))
    }
}
