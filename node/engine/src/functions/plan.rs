//! Dry runs of function changes, which a sharded cluster must first commit to the topology group.

use alloc::vec::Vec;

use quoris_resp::Writer;

use super::{Answer, Change, Functions};
use crate::command::Args;
use crate::engine::Engine;
use crate::error::Result;

/// The result of a successful dry run.
#[derive(Debug)]
pub struct FunctionPlan {
    answer: Answer,
    /// Source of all libraries after the change, or `None` if they are unchanged.
    pub sources: Option<Vec<Vec<u8>>>,
    /// If the libraries are unchanged: the names whose load or delete this shard had not yet
    /// received.
    pub asked: Vec<Vec<u8>>,
}

impl FunctionPlan {
    pub fn answer(&self, reply: &mut Writer<'_>) {
        self.answer.write(reply);
    }
}

impl Functions {
    /// Writes the `engines` section of `FUNCTION STATS`. Lua is the only engine.
    pub(crate) fn write_engines(&self, reply: &mut Writer<'_>) {
        reply.bulk(b"engines");
        reply.map(1);
        reply.bulk(b"LUA");
        reply.map(2);
        reply.bulk(b"libraries_count");
        reply.count(self.libraries().len());
        reply.bulk(b"functions_count");
        reply.count(self.function_count());
    }
}

impl Answer {
    pub(crate) fn write(&self, reply: &mut Writer<'_>) {
        match self {
            Answer::Done => reply.ok(),
            Answer::Loaded(name) => reply.bulk(name.as_bytes()),
        }
    }
}

impl Engine {
    /// Writes the `engines` section of `FUNCTION STATS`.
    pub fn write_function_engines(&self, reply: &mut Writer<'_>) {
        self.scripting.functions.write_engines(reply);
    }

    /// Dry-runs a request that changes functions.
    ///
    /// # Errors
    /// Returns the error reply that the request would produce.
    pub fn plan_functions(&self, args: &Args<'_>) -> Result<FunctionPlan> {
        let change = Change::of(args)?;
        let now = &self.scripting.functions;
        let mut next = now.clone();
        let answer = next.make(change, self.scripting.borrow_host()?.get())?;
        if !next.is_same(now) {
            let sources = next.sources().map(<[u8]>::to_vec).collect();
            return Ok(FunctionPlan { answer, sources: Some(sources), asked: Vec::new() });
        }
        let unasked = now.unasked.difference(&next.unasked);
        let asked = unasked.chain(now.departed.difference(&next.departed));
        let asked = asked.map(|name| name.as_bytes().to_vec()).collect();
        Ok(FunctionPlan { answer, sources: None, asked })
    }

    /// Checks that the libraries of `other`, which has no script host yet, load with this engine's
    /// host.
    ///
    /// # Errors
    /// Returns the error of the first library that fails to load.
    pub fn check_functions_of(&self, other: &Engine) -> Result {
        let mut host = self.scripting.borrow_host()?;
        let mut trial = Functions::default();
        other.scripting.functions.sources().try_for_each(|source| {
            trial.make(Change::Load { source, replace: false }, host.get()).map(|_| ())
        })
    }

    /// Clears the state tied to the original cluster: the multi-shard flag, slot migration states
    /// and function synchronization state.
    pub fn leave_cluster(&mut self) {
        self.settings.several_shards = false;
        self.keyspace.forget_moves();
        self.scripting.functions.leave_cluster();
    }

    /// Returns the version of the cluster-wide function record that this shard has adopted.
    pub fn function_version(&self) -> u64 {
        self.scripting.functions.version()
    }

    /// Returns whether the requests for all `names` were recorded; see [`FunctionPlan::requested`].
    pub fn have_been_asked(&self, names: &[Vec<u8>]) -> bool {
        let now = &self.scripting.functions;
        let is_open = |name: &str| now.unasked.contains(name) || now.departed.contains(name);
        !names.iter().any(|name| core::str::from_utf8(name).is_ok_and(is_open))
    }

    /// Returns the source of all libraries.
    pub fn function_sources(&self) -> Vec<Vec<u8>> {
        self.scripting.functions.sources().map(<[u8]>::to_vec).collect()
    }
}
