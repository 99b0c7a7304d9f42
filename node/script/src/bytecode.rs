//! Inspects the bytecode of a compiled script to find out whether it assigns a global.
//!
//! Scripts normally see the globals through an empty read-only proxy table, whose metatable
//! forwards reads. A script without a `SETGLOBAL` instruction cannot tell the proxy from the real
//! table. It is given the real one, which saves a lookup on every global access.
//!
//! The input is a Lua 5.1 dump produced on this machine. Its header gives the field sizes:
//!
//! ```text
//! header    1b 4c 75 61 51 00 01 04 08 04 08 00
//! function  source  2 × int  4 bytes  code  constants  functions  lines  variables  upvalues
//! source    length in 8 bytes, bytes; lists begin with their length in 4 bytes
//! ```
//!
//! A dump with any other layout is conservatively treated as assigning globals.

const HEADER: [u8; 12] = [0x1b, b'L', b'u', b'a', 0x51, 0, 1, 4, 8, 4, 8, 0];
/// The `SETGLOBAL` opcode. The opcode is the lowest six bits of an instruction.
const OP_SETGLOBAL: u8 = 7;
const OPCODE_MASK: u8 = 0x3f;

/// Returns whether the dumped function, or a function nested in it, assigns a global.
pub(crate) fn sets_globals(dump: &[u8]) -> bool {
    let Some(code) = dump.strip_prefix(&HEADER) else { return true };
    Reader(code).scan_function().unwrap_or(true)
}

/// The unread part of a dump. Its methods return `None` if the dump is malformed.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, len: usize) -> Option<&'a [u8]> {
        let (bytes, rest) = self.0.split_at_checked(len)?;
        self.0 = rest;
        Some(bytes)
    }

    fn read_count(&mut self) -> Option<usize> {
        let (count, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        usize::try_from(i32::from_ne_bytes(*count)).ok()
    }

    fn skip_string(&mut self) -> Option<()> {
        let (len, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        self.take(usize::try_from(u64::from_ne_bytes(*len)).ok()?).map(drop)
    }

    /// Reads one function with its nested functions. Returns whether any has a `SETGLOBAL`.
    fn scan_function(&mut self) -> Option<bool> {
        self.skip_string()?;
        self.take(2 * 4 + 4)?;
        let count = self.read_count()?;
        let code = self.take(count.checked_mul(4)?)?;
        let mut has_setglobal = code.chunks_exact(4).any(|instruction| {
            let number =
                u32::from_ne_bytes(instruction.try_into().expect("an instruction has four bytes"));
            number as u8 & OPCODE_MASK == OP_SETGLOBAL
        });
        for _ in 0..self.read_count()? {
            self.skip_constant()?;
        }
        for _ in 0..self.read_count()? {
            has_setglobal |= self.scan_function()?;
        }
        let lines = self.read_count()?;
        self.take(lines.checked_mul(4)?)?;
        for _ in 0..self.read_count()? {
            self.skip_string()?;
            self.take(2 * 4)?;
        }
        for _ in 0..self.read_count()? {
            self.skip_string()?;
        }
        Some(has_setglobal)
    }

    fn skip_constant(&mut self) -> Option<()> {
        match self.take(1)?[0] {
            0 => Some(()),
            1 => self.take(1).map(drop),
            3 => self.take(8).map(drop),
            4 => self.skip_string(),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use mlua::Lua;

    use super::sets_globals;

    #[test]
    fn detects_global_assignment_in_nested_functions() {
        let lua = Lua::new();
        for (script, expected) in [
            ("", false),
            ("return redis.call('get', KEYS[1]) == 1.5 and true or nil", false),
            ("local a = {b = 1} a.b = 2 local function f() a = nil end return f", false),
            ("KEYS[1] = 'x' for i = 1, 9 do print(i) end", false),
            ("a = 1", true),
            ("function f() end", true),
            ("return function() return function() _G = 1 end end", true),
            ("local function f() local x = function() return 1 end y = x end", true),
        ] {
            let function = lua.load(script).into_function().expect("script compiles");
            assert_eq!(sets_globals(&function.dump(true)), expected, "{script}");
            assert_eq!(sets_globals(&function.dump(false)), expected, "{script}");
        }
    }

    #[test]
    fn truncated_dump_counts_as_setting_globals() {
        let dump = Lua::new().load("return 1").into_function().expect("script compiles").dump(true);
        assert!(!sets_globals(&dump));
        for len in 0..dump.len() {
            assert!(sets_globals(&dump[..len]), "{len}");
        }
    }
}
