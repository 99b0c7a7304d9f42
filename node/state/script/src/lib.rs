//! The Lua runtime: executes scripts and functions for the engine.
//!
//! Scripts run in Lua 5.1, as in Redis. `build.rs` compiles it with the small patch that
//! `lua/sandbox.h` describes, and the *prelude* (`prelude.lua`) builds the sandbox. A script runs
//! on one node only, so it does not have to be deterministic. The runtime guarantees:
//!
//! * **Isolation.** Globals and libraries are read-only, bytecode cannot be loaded, and there is no
//!   access to files or the process. As in Redis, two things outlive a call: the upvalues of a
//!   function library and the settings of `cjson`. Both are local to the [`LuaHost`].
//! * **Interruption.** The interpreter and its libraries count their work (see [`meter`]), so a
//!   script on a [`Fiber`] yields regularly and can be killed whatever it does. A single operation
//!   that is linear in the script's memory, such as copying a string, is not interrupted.
//! * **Bounded memory.** A script may keep at most its memory limit alive, in addition to what the
//!   interpreter held when the script started. Garbage does not count. Including garbage and
//!   temporary copies, the interpreter allocates a little more than twice the limit at most. If the
//!   libraries together retain more than the limit between calls, their state is discarded.
//! * **Bounded stack.** Recursion in C and Rust is limited, and fits the stack of a fiber.
//!
//! The runtime reads no clock: `os.clock` is derived from the number of steps, and the engine
//! provides the seed of `math.random`.
//!
//! # Examples
//!
//! With a [`LuaHost`] installed, the engine executes `EVAL` and records its writes:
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
//! let (payload, _) = engine.execute_and_commit(stamp, Interests::default(), |entry, engine| {
//!     let reply = &mut Writer::new(&mut reply, Protocol::Resp2);
//!     entry.run(engine, (0, None), eval, args, reply).unwrap();
//! });
//!
//! assert_eq!(reply, b":42\r\n");
//! assert!(String::from_utf8(payload).unwrap().contains("INCRBY"));
//! assert_eq!(engine.holds_string(0, b"hits", b"21"), Ok(true));
//! ```

mod api;
mod builtins;
mod error;
mod fiber;
mod functions;
mod host;
mod interpreter;
mod invoke;
mod libraries;
mod math;
mod meter;
mod native;
mod number;
mod redis_call;
mod replies;
mod stack;
mod values;
mod vm;

pub use fiber::{Fiber, FiberControl};
pub use host::{LuaHost, compiles};
