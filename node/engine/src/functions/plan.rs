//! Dry runs of function changes, which a sharded cluster must first commit to the topology group.

use alloc::vec::Vec;

use quoris_resp::Writer;

use super::{Change, ChangeReply, Functions};
use crate::command::Args;
use crate::engine::Engine;
use crate::error::Result;

/// The result of a successful dry run.
#[derive(Debug)]
pub struct FunctionPlan {
    reply: ChangeReply,
    /// Source of all libraries after the change, or `None` if they are unchanged.
    pub sources: Option<Vec<Vec<u8>>>,
    /// If the libraries are unchanged: the names whose load or delete this shard had not yet
    /// received.
    pub requested: Vec<Vec<u8>>,
}

impl FunctionPlan {
    pub fn write_reply(&self, reply: &mut Writer<'_>) {
        self.reply.write(reply);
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

impl ChangeReply {
    pub(crate) fn write(&self, reply: &mut Writer<'_>) {
        match self {
            ChangeReply::Done => reply.ok(),
            ChangeReply::Loaded(name) => reply.bulk(name.as_bytes()),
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
        let change = Change::parse(args)?;
        let current = &self.scripting.functions;
        let mut next = current.clone();
        let change_reply = next.apply(change, self.scripting.borrow_host()?.get())?;
        if !next.has_same_libraries(current) {
            let sources = next.sources().map(<[u8]>::to_vec).collect();
            return Ok(FunctionPlan {
                reply: change_reply,
                sources: Some(sources),
                requested: Vec::new(),
            });
        }
        let preloaded = current.preloaded.difference(&next.preloaded);
        let requested = preloaded.chain(current.predeleted.difference(&next.predeleted));
        let requested = requested.map(|name| name.as_bytes().to_vec()).collect();
        Ok(FunctionPlan { reply: change_reply, sources: None, requested })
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
            trial.apply(Change::Load { source, replace: false }, host.get()).map(|_| ())
        })
    }

    /// Clears the state tied to the original cluster: the multi-shard flag, slot migration states
    /// and function synchronization state.
    pub fn leave_cluster(&mut self) {
        self.settings.multi_shard = false;
        self.keyspace.reset_migrations();
        self.scripting.functions.leave_cluster();
    }

    /// Returns the version of the cluster-wide function record that this shard has adopted.
    pub fn function_version(&self) -> u64 {
        self.scripting.functions.version()
    }

    /// Returns whether the requests for all `names` were recorded; see [`FunctionPlan::requested`].
    pub fn are_function_requests_recorded(&self, names: &[Vec<u8>]) -> bool {
        let current = &self.scripting.functions;
        let is_pending =
            |name: &str| current.preloaded.contains(name) || current.predeleted.contains(name);
        !names.iter().any(|name| core::str::from_utf8(name).is_ok_and(is_pending))
    }

    /// Returns the source of all libraries.
    pub fn function_sources(&self) -> Vec<Vec<u8>> {
        self.scripting.functions.sources().map(<[u8]>::to_vec).collect()
    }
}
