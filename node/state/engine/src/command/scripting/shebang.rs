//! The shebang line that declares a script's flags: `#!lua flags=no-writes,allow-stale`.
//!
//! Source: <https://redis.io/docs/latest/develop/programmability/lua-api/#script_flags>.

use alloc::format;

use crate::error::{CommandError, Result};

/// The flags that a script or function declares.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScriptFlags(u8);

impl ScriptFlags {
    /// Whether the script has flags, and `no-writes` is not among them.
    pub(crate) fn declares_writes(self) -> bool {
        !self.has(ScriptFlags::NO_SHEBANG) && !self.has(ScriptFlags::NO_WRITES)
    }

    pub const NONE: ScriptFlags = ScriptFlags(0);
    /// The script never writes.
    pub const NO_WRITES: ScriptFlags = ScriptFlags(1);
    /// The script may run when `maxmemory` is reached.
    pub const ALLOW_OOM: ScriptFlags = ScriptFlags(2);
    /// The script may run on a replica that has lost its leader.
    pub const ALLOW_STALE: ScriptFlags = ScriptFlags(4);
    /// The script must not run in a cluster with several shards.
    pub const NO_CLUSTER: ScriptFlags = ScriptFlags(8);
    /// The script may access keys in several slots.
    pub const ALLOW_CROSS_SLOT_KEYS: ScriptFlags = ScriptFlags(16);
    pub const NO_SHEBANG: ScriptFlags = ScriptFlags(32);

    const NAMES: [(&'static str, ScriptFlags); 5] = [
        ("no-writes", Self::NO_WRITES),
        ("allow-oom", Self::ALLOW_OOM),
        ("allow-stale", Self::ALLOW_STALE),
        ("no-cluster", Self::NO_CLUSTER),
        ("allow-cross-slot-keys", Self::ALLOW_CROSS_SLOT_KEYS),
    ];

    /// Returns whether `maxmemory` prevents the script from starting.
    pub(crate) fn is_denyoom(self) -> bool {
        ![Self::NO_SHEBANG, Self::ALLOW_OOM, Self::NO_WRITES].iter().any(|flag| self.has(*flag))
    }

    /// Returns whether all flags in `other` are set.
    pub const fn has(self, other: ScriptFlags) -> bool {
        self.0 & other.0 == other.0
    }

    #[must_use]
    pub const fn or(self, other: ScriptFlags) -> ScriptFlags {
        ScriptFlags(self.0 | other.0)
    }

    pub fn by_name(name: &[u8]) -> Option<ScriptFlags> {
        let found = Self::NAMES.iter().find(|(flag_name, _)| flag_name.as_bytes() == name);
        found.map(|(_, flag)| *flag)
    }

    /// Iterates over the names of the flags that are set.
    pub fn names(self) -> impl Iterator<Item = &'static str> + Clone {
        Self::NAMES.iter().filter(move |(_, flag)| self.has(*flag)).map(|(name, _)| *name)
    }

    pub(crate) const fn to_byte(self) -> u8 {
        self.0
    }

    pub(crate) const fn from_byte(byte: u8) -> ScriptFlags {
        ScriptFlags(byte)
    }
}

/// Returns the flags of a script and the offset of the code after its shebang line.
///
/// # Errors
/// Returns Redis's error for an invalid shebang line.
pub(super) fn parse(source: &[u8]) -> Result<(ScriptFlags, usize)> {
    if !source.starts_with(b"#!") {
        return Ok((ScriptFlags::NO_SHEBANG, 0));
    }
    let end =
        memchr::memchr(b'\n', source).ok_or(CommandError::fixed("ERR Invalid script shebang"))?;
    let mut tokens = source[..end].split(u8::is_ascii_whitespace).filter(|w| !w.is_empty());
    let engine = tokens.next().unwrap_or_default();
    if engine != b"#!lua" {
        return Err(shebang_error("Unexpected engine in script shebang", engine));
    }
    let mut flags = ScriptFlags::NONE;
    for token in tokens {
        let names = token
            .strip_prefix(b"flags=")
            .ok_or_else(|| shebang_error("Unknown lua shebang option", token))?;
        for name in names.split(|byte| *byte == b',').filter(|name| !name.is_empty()) {
            let flag = ScriptFlags::by_name(name)
                .ok_or_else(|| shebang_error("Unexpected flag in script shebang", name))?;
            flags = flags.or(flag);
        }
    }
    Ok((flags, end))
}

fn shebang_error(reason: &str, token: &[u8]) -> CommandError {
    CommandError::text(format!("ERR {reason}: {}", quoris_resp::excerpt(token)))
}
