//! Node configuration: the directives of `quoris.conf`.
//!
//! Each directive is declared once, in [`table`], with its name, value type, default, mutability,
//! effect and description. The rest is derived from the table:
//!
//! - Loading of a `redis.conf`-style file and of `--directive value` flags ([`Config::load`]). An
//!   unknown name is an error that suggests the closest match.
//! - `CONFIG GET` with glob patterns, atomic `CONFIG SET` of several directives, and
//!   `CONFIG REWRITE`, which preserves the file's order and comments. Errors use Redis's texts.
//! - Typed getters such as [`Config::maxclients`], which cost one index operation and one match.
//! - Per-node configurations for a process that runs several nodes ([`Config::into_node_configs`]).
//! - `--help` and the configuration reference page ([`mod@reference`]).
//!
//! Names and value syntax match Redis, so an existing `redis.conf` can be reused. A value that is
//! accepted takes effect, unless it merely tunes Redis's internals; see [`Effect`].
//!
//! A [`Config`] always holds a valid value for every directive.
//!
//! # Examples
//!
//! ```
//! use quoris_config::Config;
//!
//! let config = Config::from_flags(&["--port", "7000", "--maxmemory", "1gb"]).unwrap();
//! assert_eq!(config.port(), 7000);
//! assert_eq!(config.maxmemory(), 1 << 30);
//! ```

mod buffer_limits;
mod choices;
mod directive;
mod error;
mod get;
mod getters;
mod host;
mod keyspace_events;
mod load;
mod modules;
pub mod reference;
mod rewrite;
pub mod secrets;
mod set;
mod suggest;
pub mod table;
pub mod text;
mod users;
mod validators;
mod value;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

pub use buffer_limits::{BufferLimit, BufferLimits, ClientClass};
pub use choices::{
    AppendFsync, BusEncryption, EndpointType, LogFormat, LogLevel, MaxMemoryPolicy, Permission,
    Persistence, StandaloneSpread, TlsClientAuth,
};
pub use directive::{Directive, Effect, Kind, Mutability};
pub use error::{ConfigError, RewriteError, SetError, ValueError};
pub use keyspace_events::KeyspaceEvents;
pub use load::{Flag, flags_from_env, parse_flags};
pub use set::{Change, ChangedDirective};
pub use suggest::nearest;
use table::DIRECTIVES;
pub use users::{ConfiguredUser, PrincipalKind};
pub use value::{Value, parse_memory};

/// Hard limit on the size of a request or transaction, regardless of configuration. A request must
/// fit in one Raft log entry.
pub const REQUEST_BYTES_MAX: usize = (2 << 30) - (32 << 20);

/// The values of all directives of one node.
#[derive(Clone, Debug)]
pub struct Config {
    /// One value per directive, in the order of [`DIRECTIVES`].
    values: Vec<Value>,
    /// Per directive: whether a file, flag or environment variable set it.
    explicit: Vec<bool>,
    /// Per directive: whether an included file set it. `CONFIG REWRITE` must override such a
    /// directive in the main file.
    included: Vec<bool>,
    /// The configuration file that was loaded, and that `CONFIG REWRITE` updates.
    file: Option<PathBuf>,
    notices: Vec<String>,
    users: Vec<ConfiguredUser>,
    /// The `[old, new]` name pairs of `rename-command`.
    renamed_commands: Vec<[String; 2]>,
    /// Zero-based position of this node within its process.
    node_index: u16,
    /// For directives whose value is derived per node, the directive's index and the value in the
    /// shared file. See [`host`].
    file_values: Vec<(usize, Value)>,
    /// The version and value of each cluster setting that [`Config::adopt`] has applied.
    adopted: BTreeMap<String, (u64, String)>,
    /// The configured `maxclients`, and the value to which the node has lowered it.
    lowered_maxclients: Option<(usize, usize)>,
}

impl Default for Config {
    fn default() -> Self {
        Config {
            values: DIRECTIVES.iter().map(Directive::default_value).collect(),
            explicit: vec![false; DIRECTIVES.len()],
            included: vec![false; DIRECTIVES.len()],
            file: None,
            notices: Vec::new(),
            users: Vec::new(),
            renamed_commands: Vec::new(),
            node_index: 0,
            file_values: Vec::new(),
            adopted: BTreeMap::new(),
            lowered_maxclients: None,
        }
    }
}

impl Config {
    /// Returns the configuration file loaded at startup, if any.
    pub fn file(&self) -> Option<&Path> {
        self.file.as_deref()
    }

    /// Returns the warnings to log at startup, such as directives that were set but have no effect.
    pub fn notices(&self) -> &[String] {
        &self.notices
    }

    /// Returns the formatted value of a directive if it was set explicitly at startup.
    pub fn explicit_value(&self, name: &str) -> Option<String> {
        table::find_index(name)
            .filter(|index| self.explicit[*index])
            .and_then(|_| self.format_value(name))
    }

    /// Overrides the local value of a directive with the shard's replicated value. Returns `true`
    /// if the value changed.
    ///
    /// # Panics
    /// Panics if the directive does not exist or the value is invalid for it.
    pub fn apply_replicated(&mut self, name: &str, value: &str) -> bool {
        let index =
            table::find_index(name).expect("a replicated setting must be a known directive");
        let value = DIRECTIVES[index].parse(&[value], &self.values[index]);
        let value = value.expect("a replicated setting was validated when it was set");
        let has_changed = self.values[index] != value;
        self.values[index] = value;
        has_changed
    }

    /// Lowers `maxclients` to what this machine allows.
    ///
    /// # Panics
    /// Panics if `effective` is 0.
    pub fn lower_maxclients(&mut self, effective: usize) {
        self.lowered_maxclients = Some((self.maxclients(), effective));
        let change = self.set(&[(b"maxclients", effective.to_string().as_bytes())], true);
        change.expect("a lower positive value is valid");
    }

    /// Like [`Config::format_value`], but without the effect of [`Config::lower_maxclients`].
    pub fn chosen_value(&self, name: &str) -> Option<String> {
        match self.lowered_maxclients {
            Some((chosen, effective)) if name == "maxclients" && self.maxclients() == effective => {
                Some(chosen.to_string())
            }
            _ => self.format_value(name),
        }
    }

    /// Formats the value of a directive as `CONFIG GET` does. Returns `None` for an unknown name.
    pub fn format_value(&self, name: &str) -> Option<String> {
        table::find_index(name).map(|index| DIRECTIVES[index].format_value(&self.values[index]))
    }
}

#[cfg(test)]
mod tests;
