//! The Lua libraries that Quoris implements or patches. What `cjson`, `cmsgpack` and `struct`
//! decode survives encoding and decoding again, `bit` obeys its identities, and the functions for
//! string patterns agree with each other. `lua_libraries.lua` has the checks.
//!
//! An input is a byte that selects the library, a byte with the length of the format or pattern,
//! that format or pattern, and the data.

use std::cell::RefCell;

use quoris_resp::Reply;

use crate::replica::{Replica, parse};

pub const SCRIPT: &str = include_str!("lua_libraries.lua");
const LIBRARIES: [&str; 5] = ["cjson", "cmsgpack", "struct", "bit", "patterns"];

thread_local! {
    // Creating an interpreter takes much longer than a check.
    static REPLICA: RefCell<Replica> = RefCell::new(Replica::default().with_lua());
}

pub fn check(input: &[u8]) -> bool {
    check_with(SCRIPT, input)
}

/// Like [`check`], with another script.
pub fn check_with(script: &str, input: &[u8]) -> bool {
    let [library, format_len, rest @ ..] = input else { return false };
    let library = LIBRARIES[usize::from(*library) % LIBRARIES.len()];
    let (format, data) = rest.split_at(usize::from(format_len % 64).min(rest.len()));
    let request = [b"EVAL_RO", script.as_bytes(), b"0", library.as_bytes(), format, data];
    match parse(&REPLICA.with_borrow_mut(|replica| replica.call(&request))) {
        Reply::Error(error) => {
            let is_limit = error.starts_with("ERR The script ") || error.starts_with("OOM");
            assert!(is_limit, "{library}: {error}");
            false
        }
        reply => reply == Reply::Integer(1),
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    let seeds: [(u8, &str, &[u8]); 11] = [
        (0, "", br#"{"a":[1,-2.5e3,true,null],"b":{"c":"\n\u00e9\ud83d\ude00"}}"#),
        (0, "", b"[0x10, 1e-320, 123456789012345678]"),
        (1, "", b"\x82\xa1a\x93\x01\xc0\xc3\xd0\x80\xcb\x3f\xf8\0\0\0\0\0\0"),
        (1, "", b"\xdc\0\x03\xcd\x01\0\xd9\x01x\xca\x3f\xc0\0\0"),
        (2, ">bHi3!4xl", b"\x81\0\x02\xff\xff\xfe\0\0\0\0\0\0\0\0\0\x09"),
        (2, "<sc2fd", b"ab\0cd\0\0\xc0\x3f\0\0\0\0\0\0\xf8\x3f"),
        (3, "", b"\0\0\x10\0\0\0\xf0\x41\0\0\0\0\0\0\x20\xc0"),
        (4, "(%a+)=(%d*)()", b"key=12, other= %2"),
        (4, "^%s*(.-)%s*$", b"  text %0"),
        (4, "%b()%f[%W]", b"f(a(b)) (c)x"),
        (4, "([^%l-]?)[a-c%]]%1", b"XaX -b- ]"),
    ];
    let seed = |(library, format, data): (u8, &str, &[u8])| {
        [&[library, format.len() as u8], format.as_bytes(), data].concat()
    };
    seeds.map(seed).into()
}
