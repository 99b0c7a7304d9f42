//! The script cache behind `EVALSHA`.
//!
//! Scripts added by `SCRIPT LOAD` are *pinned*: they stay until `SCRIPT FLUSH`. Applications that
//! interpolate values into the source create many `EVAL` scripts, so only the 500 most recently
//! used are kept, as in Redis 7.4 and later. Only the node that runs a script knows its recency, so
//! the log names the scripts to evict.
//!
//! Besides the replicated cache, each node has a *local* one for scripts that reached it only
//! through reads.

use alloc::rc::Rc;
use alloc::vec::Vec;
use core::cell::{Cell, OnceCell, RefCell};

use super::{Script, ScriptFlags, ScriptParams, Sha};
use crate::command::Args;
use crate::error::NOT_INTEGER;
use indexmap::IndexMap;

/// Maximum number of cached `EVAL` scripts.
const EVAL_SCRIPTS_MAX: usize = 500;
/// Maximum total size of the cached `EVAL` scripts in bytes, not counting the newest one.
const EVAL_BYTES_MAX: usize = 8 << 20;

/// The keys are SHA-1 digests, which need no further hashing and are expensive to make collide. The
/// map iterates in insertion order regardless of the hasher.
type ShaBuildHasher = core::hash::BuildHasherDefault<IdentityHasher>;

#[derive(Default)]
struct IdentityHasher(u64);

impl core::hash::Hasher for IdentityHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, _: &[u8]) {
        unreachable!("Sha hashes itself with write_u64");
    }

    fn write_u64(&mut self, number: u64) {
        self.0 = number;
    }
}

#[derive(Clone, Debug)]
pub(crate) struct CachedScript {
    pub script: Rc<Script>,
    /// Whether `SCRIPT LOAD` added it, so that it is never evicted.
    pub is_pinned: bool,
    /// Sequence number of the last use on this node. Not replicated.
    last_use: Cell<u64>,
    /// Whether it compiles, once [`EvaluatedScripts::find`] has checked that.
    compiles: OnceCell<bool>,
}

/// Scripts by SHA-1, in insertion order.
#[derive(Clone, Debug, Default)]
pub(crate) struct ScriptCache {
    scripts: IndexMap<Sha, CachedScript, ShaBuildHasher>,
    /// The last sequence number assigned.
    use_counter: Cell<u64>,
    /// Whether a `no-writes` script was ever added.
    may_have_no_writes_script: bool,
    source_bytes: usize,
}

impl ScriptCache {
    /// Returns whether the cache may contain a `no-writes` script.
    pub(crate) fn may_have_no_writes_script(&self) -> bool {
        self.may_have_no_writes_script
    }

    /// Looks up a script without updating its recency.
    pub(crate) fn get(&self, sha: &Sha) -> Option<Rc<Script>> {
        self.scripts.get(sha).map(|cached| cached.script.clone())
    }

    /// Returns whether the script was added by `SCRIPT LOAD` rather than `EVAL`.
    pub(crate) fn is_pinned(&self, sha: &Sha) -> bool {
        self.scripts.get(sha).is_some_and(|cached| cached.is_pinned)
    }

    /// The total size of the scripts added by `SCRIPT LOAD`.
    pub(crate) fn pinned_bytes(&self) -> usize {
        let pinned = self.iter().filter(|cached| cached.is_pinned);
        pinned.map(|cached| cached.script.source.len()).sum()
    }

    /// Looks up a script and marks it as recently used.
    pub(crate) fn touch(&self, sha: &Sha) -> Option<Rc<Script>> {
        let cached = self.scripts.get(sha)?;
        cached.last_use.set(self.next_use());
        Some(cached.script.clone())
    }

    fn next_use(&self) -> u64 {
        self.use_counter.update(|count| count + 1);
        self.use_counter.get()
    }

    /// Adds a script that is never evicted.
    pub(crate) fn insert_pinned(&mut self, script: Rc<Script>) {
        self.insert(script, true);
    }

    /// Returns the least recently used `EVAL` scripts that must make room for another one.
    pub(crate) fn victims(&self) -> Vec<Sha> {
        let mut evaluated: Vec<_> = self.iter().filter(|cached| !cached.is_pinned).collect();
        let mut bytes: usize = evaluated.iter().map(|cached| cached.script.source.len()).sum();
        let mut victims = Vec::new();
        while evaluated.len() >= EVAL_SCRIPTS_MAX || bytes > EVAL_BYTES_MAX {
            let oldest = (0..evaluated.len()).min_by_key(|index| evaluated[*index].last_use.get());
            let script =
                &evaluated.swap_remove(oldest.expect("the cache is over its limit")).script;
            bytes -= script.source.len();
            victims.push(script.sha);
        }
        victims
    }

    /// Evicts `victims` and adds a new `EVAL` script.
    pub(crate) fn insert_evaluated(
        &mut self,
        script: Rc<Script>,
        victims: impl IntoIterator<Item = Sha>,
    ) {
        for sha in victims {
            let removed = self.scripts.shift_remove(&sha);
            self.source_bytes -= removed.map_or(0, |cached| cached.script.source.len());
        }
        self.insert(script, false);
    }

    /// `SCRIPT LOAD` into a node's local cache. Beyond the size limit, the script can be evicted.
    pub(crate) fn insert_pinned_local(&mut self, script: Rc<Script>) {
        if self.source_bytes > EVAL_BYTES_MAX {
            self.insert_evaluated_local(script)
        } else {
            self.insert_pinned(script)
        }
    }

    /// Adds an evictable script to a node's local cache.
    pub(crate) fn insert_evaluated_local(&mut self, script: Rc<Script>) {
        if self.touch(&script.sha).is_none() {
            self.insert_evaluated(script, self.victims());
        }
    }

    fn insert(&mut self, script: Rc<Script>, is_pinned: bool) {
        self.may_have_no_writes_script |= script.flags.has(ScriptFlags::NO_WRITES);
        let last_use = Cell::new(self.next_use());
        self.source_bytes += script.source.len();
        let cached = CachedScript { script, is_pinned, last_use, compiles: OnceCell::new() };
        let replaced = self.scripts.insert(cached.script.sha, cached);
        self.source_bytes -= replaced.map_or(0, |cached| cached.script.source.len());
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.source_bytes + self.scripts.len() * (size_of::<CachedScript>() + size_of::<Script>())
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = &CachedScript> {
        self.scripts.values()
    }
}

/// The sources of recent `EVAL` commands, for a node that only forwards them.
#[derive(Debug, Default)]
pub struct EvaluatedScripts(RefCell<ScriptCache>);

impl EvaluatedScripts {
    /// Adds the script of an `EVAL`, unless its shebang or `numkeys` is invalid, or it is larger than
    /// the whole cache.
    pub fn insert(&self, eval: &Args<'_>) {
        let (mut cache, source) = (self.0.borrow_mut(), eval.get(1));
        if source.len() <= EVAL_BYTES_MAX
            && ScriptParams::parse(*eval, NOT_INTEGER).is_ok()
            && cache.touch(&Sha::digest(source)).is_none()
            && let Ok(script) = Script::new(source)
        {
            cache.insert_evaluated_local(Rc::new(script));
        }
    }

    /// Looks up a SHA-1 in hexadecimal. A script counts only if it `compiles`, which is checked at
    /// its first lookup, because most scripts never have one.
    pub fn find(
        &self,
        sha: &[u8],
        compiles: impl FnOnce(&Rc<Script>) -> bool,
    ) -> Option<Rc<Script>> {
        let (cache, sha) = (self.0.borrow(), Sha::parse(sha)?);
        let script = cache.touch(&sha)?;
        cache.scripts[&sha].compiles.get_or_init(|| compiles(&script)).then_some(script)
    }

    pub fn clear(&self) {
        self.0.take();
    }
}

#[cfg(test)]
mod tests {
    use alloc::format;
    use alloc::rc::Rc;

    use super::{EVAL_SCRIPTS_MAX, ScriptCache};
    use crate::command::scripting::Script;

    fn script(number: usize) -> Rc<Script> {
        Rc::new(Script::new(format!("return {number}").as_bytes()).expect("the script is valid"))
    }

    #[test]
    fn evicts_least_recently_used_eval_script() {
        let mut cache = ScriptCache::default();
        cache.insert_pinned(script(0));
        for number in 1..=EVAL_SCRIPTS_MAX {
            cache.insert_evaluated(script(number), cache.victims());
        }
        assert!(cache.touch(&script(1).sha).is_some());
        cache.insert_evaluated(script(1000), cache.victims());
        assert!(cache.get(&script(2).sha).is_none(), "the least recently used script is evicted");
        for kept in [0, 1, 3, 1000] {
            assert!(cache.get(&script(kept).sha).is_some(), "{kept}");
        }
        cache.insert_pinned(script(3));
        cache.insert_evaluated(script(1001), cache.victims());
        assert_eq!(
            cache.iter().len(),
            EVAL_SCRIPTS_MAX + 2,
            "a loaded script does not count toward the limit"
        );
    }
}
