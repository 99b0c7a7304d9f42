//! The Lua runtime: executes scripts and functions for the engine, deterministically on every
//! replica.
//!
//! Scripts run in Lua 5.1, as in Redis, inside a sandbox that [`prelude.lua`](../prelude.lua)
//! builds. A script that may write is executed by every replica, so its behavior must not depend on
//! anything that differs between replicas. The sources of nondeterminism are handled as follows:
//!
//! * **Clock and randomness.** `TIME`, `math.random` and `os.clock` are derived from the log
//!   entry's stamp and from the number of instructions executed.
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
