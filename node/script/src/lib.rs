//! The Lua runtime: executes scripts and functions for the engine, deterministically on every
//! replica.
//!
//! Scripts run in Lua 5.1, as in Redis, inside a sandbox that the *prelude*
//! ([`prelude.lua`](../prelude.lua)) builds. A script that may write is executed by every replica,
//! so its behavior must not depend on anything that differs between replicas. The sources of
//! nondeterminism are handled as follows:
//!
//! * **Clock and randomness.** `TIME`, `math.random` and `os.clock` are derived from the log
//!   entry's timestamp and random seed, and from the number of instructions executed.
//! * **Addresses.** `tostring` of an object prints a sequence number instead of an address, and a
//!   table that has objects as keys cannot be iterated. Lua 5.1 hashes strings and numbers by
//!   value, so every other table has the same iteration order everywhere.
//! * **Earlier scripts.** No global, upvalue or library setting outlives a script.
//! * **Running time.** Scripts are limited by an instruction budget instead of a timeout: see
//!   [`meter`].
//! * **Memory.** The memory usage of the shared interpreter depends on earlier scripts, so it must
//!   never affect a result: see [`host`].
//! * **Platform.** The `math` functions come from `libm`. The `^` operator and number formatting
//!   come from the C library, so all nodes of a shard must run builds for the same platform.
//!
//! A script that may write runs to completion on the node thread, and only its budget can interrupt
//! it. A read-only script has no budget, but it can be suspended and killed: see [`fiber`].
//!
//! # Examples
//!
//! With a [`LuaHost`] installed, the engine applies `EVAL` like any other write:
//!
//! ```
//! use quoris_engine::{Args, Engine, Interests, Seeds, Settings, Stamp, VERSION};
//! use quoris_resp::{Protocol, Writer, split_words};
//! use quoris_script::LuaHost;
//!
//! let mut engine = Engine::new(Settings::default(), Seeds { hash: [0; 16] });
//! engine.set_script_host(Box::new(LuaHost::new()));
//!
//! let request = br#"EVAL "return redis.call('INCRBY', KEYS[1], ARGV[1]) * 2" 1 hits 21"#;
//! let (mut spans, mut bytes) = (Vec::new(), Vec::new());
//! split_words(request, &mut spans, &mut bytes).unwrap();
//! let args = Args::new(&bytes, &spans);
//! let eval = engine.resolve(&args).unwrap();
//!
//! let mut reply = Vec::new();
//! let stamp = Stamp { now_ms: 1_700_000_000_000, seed: 1, engine_version: VERSION };
//! let mut entry = engine.begin_entry(stamp, Interests::default());
//! entry.run(0, eval, args, &mut Writer::new(&mut reply, Protocol::Resp2)).unwrap();
//! entry.finish();
//!
//! assert_eq!(reply, b":42\r\n");
//! assert_eq!(engine.holds_string(0, b"hits", b"21"), Ok(true));
//! ```

mod api;
mod buffer;
mod builtin_metering;
mod bytecode;
mod fiber;
mod functions;
mod guard;
mod host;
mod instruction_hook;
mod interpreter;
mod invoke;
mod libraries;
mod math;
mod meter;
mod number;
mod patterns;
mod recorder;
mod redis_call;
mod replies;
mod strings;
mod values;

pub use fiber::{Fiber, FiberControl};
pub use host::LuaHost;
