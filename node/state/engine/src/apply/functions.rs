//! Dry runs of function changes, and the rest of the engine's function API for the node.
//!
//! A sharded cluster commits a change to the libraries in the topology group first, so the shard
//! runs the request on a copy to learn the reply and the resulting libraries. Clients send the same
//! request to every shard, and the change may arrive through the topology group before the request
//! does. The shard remembers such a load or delete as *awaiting its request*, and lets that request
//! succeed once without changing the libraries.

use alloc::vec::Vec;

use quoris_resp::{Writer, encode_command};

use crate::apply::engine::Engine;
use crate::command::functions::{Change, ChangeReply, Functions, ManifestBuilder};
use crate::command::spec::{DataScope, ScriptRole};
use crate::command::{Args, Command};
use crate::commands::functions::APPLY_CHANGE;
use crate::commands::scripts::effects::CACHE;
use crate::error::{CommandError, Result};

const VERBATIM_SCRIPT: CommandError = CommandError::fixed(
    "a script instead of its writes: enable lua-replicate-commands and rewrite the AOF",
);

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

impl Engine {
    /// Writes the `engines` section of `FUNCTION STATS`.
    pub fn write_function_engines(&self, reply: &mut Writer<'_>) {
        self.scripting.functions.write_engines(reply);
    }

    /// Dry-runs a request that changes functions. If `may_be_broadcast`, its client may have sent it
    /// to another shard too, so it may repeat a change that came from there.
    ///
    /// # Errors
    /// Returns the error reply that the request would produce.
    pub fn dry_run_function_change(
        &self,
        args: &Args<'_>,
        may_be_broadcast: bool,
    ) -> Result<FunctionDryRun> {
        let change = Change::parse(args)?;
        let mut current = self.scripting.functions.clone();
        if !may_be_broadcast {
            current.reset_cluster_state();
        }
        let mut next = current.clone();
        let change_reply =
            next.apply(change, &mut ManifestBuilder::new(&mut *self.scripting.borrow_host()?))?;
        if !next.has_same_libraries(&current) {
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
        self.function_manifest(other.scripting.functions.sources()).map(drop)
    }

    /// Runs libraries, and returns the manifest with which a log entry can install them.
    ///
    /// # Errors
    /// Returns the error of the first library that fails to load, or an error if a paused script
    /// holds the interpreter.
    pub fn function_manifest<'a>(
        &self,
        sources: impl Iterator<Item = &'a [u8]>,
    ) -> Result<Vec<u8>> {
        self.manifest_of(sources.map(|source| Change::Load { source, replace: false }))
    }

    fn manifest_of<'a>(&self, changes: impl Iterator<Item = Change<'a>>) -> Result<Vec<u8>> {
        let mut host = self.scripting.borrow_host()?;
        let (mut trial, mut builder) = (Functions::default(), ManifestBuilder::new(&mut *host));
        for change in changes {
            trial.apply(change, &mut builder)?;
        }
        Ok(builder.manifest.encode())
    }

    /// Appends the logged form of a [`Run::Script`](crate::Run::Script) command that a Redis master
    /// has executed.
    ///
    /// # Errors
    /// Fails if the command runs a script, or as [`Engine::function_manifest`].
    pub fn encode_replayed(&self, command: &Command, args: &Args<'_>, out: &mut Vec<u8>) -> Result {
        if command.spec.scope == Some(DataScope::Libraries) {
            let manifest = self.manifest_of([Change::parse(args)?].into_iter())?;
            let head = [APPLY_CHANGE.spec.name.as_bytes(), &manifest];
            encode_command(
                out,
                [&head[..], &args.from(1).collect::<Vec<_>>()].concat().into_iter(),
            );
        } else if command.spec.script_role == Some(ScriptRole::Loads) {
            encode_command(out, [CACHE.spec.name.as_bytes(), b"LOAD", &args[2]].into_iter());
        } else {
            return Err(VERBATIM_SCRIPT);
        }
        Ok(())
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
