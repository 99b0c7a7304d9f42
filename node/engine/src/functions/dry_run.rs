//! Dry runs of function changes, and the rest of the engine's function API for the node.
//!
//! A sharded cluster commits a change to the libraries in the topology group first, so the shard
//! runs the request on a copy to learn the reply and the resulting libraries. Clients send the same
//! request to every shard, and the change may arrive through the topology group before the request
//! does. The shard remembers such a load or delete as *awaiting its request*, and lets that request
//! succeed once without changing the libraries.

use alloc::vec::Vec;

use quoris_resp::Writer;

use super::{Change, ChangeReply, Functions};
use crate::command::Args;
use crate::engine::Engine;
use crate::error::Result;

/// The result of a successful dry run.
#[derive(Debug)]
pub struct FunctionDryRun {
    reply: ChangeReply,
    /// Source of all libraries after the change, or `None` if they are unchanged.
    pub sources: Option<Vec<Vec<u8>>>,
    /// If the libraries are unchanged: those whose load or delete had already arrived through the
    /// topology group and was awaiting this request.
    pub already_applied_libraries: Vec<Vec<u8>>,
}

impl FunctionDryRun {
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
    pub fn dry_run_function_change(&self, args: &Args<'_>) -> Result<FunctionDryRun> {
        let change = Change::parse(args)?;
        let current = &self.scripting.functions;
        let mut next = current.clone();
        let change_reply = next.apply(change, self.scripting.borrow_host()?.get())?;
        if !next.has_same_libraries(current) {
            let sources = next.sources().map(<[u8]>::to_vec).collect();
            return Ok(FunctionDryRun {
                reply: change_reply,
                sources: Some(sources),
                already_applied_libraries: Vec::new(),
            });
        }
        let loads = current.loads_awaiting_request.difference(&next.loads_awaiting_request);
        let names = loads
            .chain(current.deletes_awaiting_request.difference(&next.deletes_awaiting_request));
        let names = names.map(|name| name.as_bytes().to_vec()).collect();
        Ok(FunctionDryRun { reply: change_reply, sources: None, already_applied_libraries: names })
    }

    /// Checks that the libraries of `other`, which has no script host yet, load with this engine's
    /// host.
    ///
    /// # Errors
    /// Returns the error of the first library that fails to load.
    pub fn check_libraries_load(&self, other: &Engine) -> Result {
        let mut host = self.scripting.borrow_host()?;
        let mut trial = Functions::default();
        other.scripting.functions.sources().try_for_each(|source| {
            trial.apply(Change::Load { source, replace: false }, host.get()).map(|_| ())
        })
    }

    /// Clears the state tied to the original cluster: the multi-shard flag, slot migration states
    /// and function synchronization state.
    pub fn reset_cluster_state(&mut self) {
        self.settings.multi_shard = false;
        self.keyspace.reset_migrations();
        self.scripting.functions.reset_cluster_state();
    }

    /// Returns the version of the cluster-wide library set that this shard has applied.
    pub fn function_version(&self) -> u64 {
        self.scripting.functions.version()
    }

    /// Returns whether none of the libraries in `names` has a load or delete that still awaits its
    /// client request.
    pub fn are_function_requests_recorded(&self, names: &[Vec<u8>]) -> bool {
        let current = &self.scripting.functions;
        let is_pending = |name: &str| {
            current.loads_awaiting_request.contains(name)
                || current.deletes_awaiting_request.contains(name)
        };
        !names.iter().any(|name| core::str::from_utf8(name).is_ok_and(is_pending))
    }

    /// Returns the source of all libraries.
    pub fn function_sources(&self) -> Vec<Vec<u8>> {
        self.scripting.functions.sources().map(<[u8]>::to_vec).collect()
    }
}
