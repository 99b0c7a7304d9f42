//! Script and function statistics for `INFO`.

use crate::apply::engine::Engine;

/// Counts and memory usage of scripts and functions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScriptingStats {
    /// Scripts in the replicated cache.
    pub scripts: usize,
    /// Estimated memory used by the cached scripts.
    pub script_bytes: usize,
    pub libraries: usize,
    pub functions: usize,
    /// Estimated memory used by the libraries.
    pub function_bytes: usize,
    /// Memory used by the interpreter, including compiled code.
    pub interpreter_bytes: usize,
}

impl Engine {
    pub fn scripting_stats(&self) -> ScriptingStats {
        let scripting = &self.scripting;
        ScriptingStats {
            scripts: scripting.cache.iter().len(),
            script_bytes: scripting.cache.memory_bytes(),
            libraries: scripting.functions.libraries().len(),
            functions: scripting.functions.function_count(),
            function_bytes: scripting.functions.memory_bytes(),
            interpreter_bytes: scripting.borrow_host().map_or(0, |host| host.memory_bytes()),
        }
    }
}
