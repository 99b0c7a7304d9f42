//! Copies cached scripts to the target of a slot migration, so that `EVALSHA` keeps working there.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use quoris_resp::encode_command;

use crate::apply::engine::Engine;
use crate::command::scripting::Sha;

/// Only this many of the most recently added scripts are copied.
const SCRIPTS_MAX: usize = 1000;
/// One call returns at most this many bytes, and larger scripts are not copied.
const BATCH_BYTES_MAX: usize = 512 << 10;

/// The scripts that have been sent to one target.
#[derive(Debug, Default)]
pub struct SentScripts(BTreeSet<Sha>);

impl Engine {
    /// Returns the sources of cached scripts that are not in `sent`, and adds them to it. The flag
    /// is set for those that were added by `SCRIPT LOAD`.
    pub fn scripts_to_send(&self, sent: &mut SentScripts) -> Vec<(Vec<u8>, bool)> {
        let (cached, mut bytes_left) = (self.scripting.cache.iter(), BATCH_BYTES_MAX);
        let older_count = cached.len().saturating_sub(SCRIPTS_MAX);
        let mut scripts = Vec::new();
        for cached in cached.skip(older_count) {
            let source = &cached.script.source;
            if source.len() <= bytes_left && sent.0.insert(cached.script.sha) {
                bytes_left -= source.len();
                scripts.push((source.to_vec(), cached.is_pinned));
            }
        }
        scripts
    }

    /// Appends the command that adds another shard's script to the cache, unless that has it.
    pub fn encode_received_script(&self, source: &[u8], is_loaded: bool, payload: &mut Vec<u8>) {
        let cache = &self.scripting.cache;
        if cache.get(&Sha::digest(source)).is_some() {
            return;
        }
        let victims = if is_loaded { Vec::new() } else { cache.victims() };
        let victims: Vec<_> = victims.iter().map(Sha::hex).collect();
        let origin: &[u8] = if is_loaded { b"LOAD" } else { b"EVAL" };
        let mut args = alloc::vec![&b"quoris.cache"[..], origin, source];
        args.extend(victims.iter().map(|hex| &hex[..]));
        encode_command(payload, args.into_iter());
    }
}
