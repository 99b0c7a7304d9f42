//! `FT.*`: search indexes on hashes and JSON documents (`docs/design/search.md`).
//!
//! Any node coordinates these commands, on either port. [`definitions`] changes the indexes through
//! the topology. [`queries`] asks the leader of each shard for a [part](parts), and merges the parts.
//! [`quoris_search`] parses and evaluates the requests.
//!
//! A command waits for other nodes, so it cannot be part of a script, or of a transaction with
//! other commands.

mod coordinator;
pub(crate) mod definitions;
pub(super) mod dictionaries;
pub(super) mod options;
pub(super) mod parts;
pub(super) mod profile;
pub(super) mod queries;
pub(super) mod spelling;
pub(super) mod synonyms;
pub(crate) mod temporary;

use std::rc::Rc;
use std::sync::Arc;

use quoris_engine::spec::{Flags, Group, KeyAccess, Spec};
use quoris_engine::{Args, CommandError, Result};
use quoris_gateway::acl::{Context, Reason};
use quoris_gateway::{Outcome, node_error};
use quoris_resp::{Span, encode_command};
use quoris_search::Definition;
use quoris_shard_api::parse_spans;
use quoris_topology::IndexRecord;
use quoris_types::version::SEARCH;
use tokio::time::Instant;

use crate::declare::NodeCx;

const NO_PERMISSION: CommandError =
    CommandError::fixed("NOPERM User does not have the required permissions to query the index");
const NOT_CURRENT: CommandError = CommandError::fixed(
    "CLUSTERDOWN the indexes may be outdated: this node cannot reach a quorum of the topology group",
);

const fn spec(name: &'static str, summary: &'static str) -> Spec {
    Spec::new(name, Group::Search, "1.0.0", summary)
        .flags(Flags::NOSCRIPT)
        .min_engine_version(SEARCH)
}

/// Nodes compare this to be sure that they mean the same index, and parse a query alike.
#[derive(Clone, Copy)]
struct Identity {
    id: u64,
    revision: u64,
}

impl Identity {
    fn of(record: &IndexRecord) -> Self {
        Identity { id: record.id, revision: record.revision() }
    }
}

/// A client's command, kept while it waits for other nodes.
struct Call {
    db: u16,
    bytes: Vec<u8>,
    spans: Vec<Span>,
}

impl Call {
    fn new<'a>(db: u16, arguments: impl ExactSizeIterator<Item = &'a [u8]>) -> Self {
        let mut bytes = Vec::new();
        encode_command(&mut bytes, arguments);
        Call { db, spans: parse_spans(&bytes), bytes }
    }

    fn args(&self) -> Args<'_> {
        Args::new(&self.bytes, &self.spans)
    }

    /// The arguments that follow the name of the command.
    fn arguments(&self) -> Vec<&[u8]> {
        self.args().from(1).collect()
    }

    /// Whether the client has `access` to every key that an index can contain. Any use of an index
    /// depends on their values, and so needs read access too.
    fn is_permitted(&self, cx: &NodeCx<'_>, definition: &Definition, access: KeyAccess) -> bool {
        let args = self.args();
        let entry = cx.gateway.registry.find(&args).expect("the command has been dispatched");
        let has =
            |access| cx.session.may_access_prefixes(entry, &args, definition.prefixes(), access);
        has(access) && (access.reads() || has(KeyAccess::READ))
    }

    /// Like [`Call::is_permitted`], but logs and returns a denial.
    fn check_access(&self, cx: &NodeCx<'_>, definition: &Definition, access: KeyAccess) -> Result {
        if self.is_permitted(cx, definition, access) {
            return Ok(());
        }
        let names = (definition.name().to_vec(), cx.session.auth.user_name());
        cx.gateway.acl.log_denial(cx.session, Reason::Key, Context::TopLevel, names);
        Err(NO_PERMISSION)
    }

    /// Looks up an index to which the client needs `access`. Returns the ID of its record, and its
    /// definition.
    async fn resolve(
        &self,
        cx: &NodeCx<'_>,
        name: &[u8],
        access: KeyAccess,
    ) -> Result<(u64, Arc<Definition>)> {
        let (identity, definition, ()) = self.resolve_with(cx, name, access, |_| Ok(())).await?;
        Ok((identity.id, definition))
    }

    /// Like [`Call::resolve`], and also returns what `parse` makes of the definition. This node's
    /// definitions may be outdated, so it fails only after they have caught up.
    async fn resolve_with<T>(
        &self,
        cx: &NodeCx<'_>,
        name: &[u8],
        access: KeyAccess,
        parse: impl Fn(&Definition) -> Result<T>,
    ) -> Result<(Identity, Arc<Definition>, T)> {
        let find = || -> Result<_> {
            let topology = cx.gateway.cluster.view.topology();
            let record = topology.indexes().find(self.db, name);
            let record =
                record.ok_or_else(|| failure(quoris_search::Error::no_such_index(name)))?;
            Ok((Identity::of(record), cx.server.shard.index_definition(record).map_err(failure)?))
        };
        if let Ok((id, definition)) = find()
            && self.is_permitted(cx, &definition, access)
            && let Ok(parsed) = parse(&definition)
        {
            return Ok((id, definition, parsed));
        }
        catch_up(cx).await?;
        let (id, definition) = find()?;
        self.check_access(cx, &definition, access)?;
        let parsed = parse(&definition)?;
        Ok((id, definition, parsed))
    }
}

/// Parks the connection while `run` completes the command.
fn defer(
    cx: &NodeCx<'_>,
    args: Args<'_>,
    run: impl AsyncFnOnce(&NodeCx<'_>, Rc<Call>) -> Result + 'static,
) -> Result<Outcome> {
    if cx.session.multi.is_executing() {
        return Err(node_error::NOT_IN_EXEC);
    }
    cx.gateway.check_membership()?;
    cx.gateway.admit_broadcast(args.from(0).map(<[u8]>::len).sum())?;
    let call = Rc::new(Call::new(cx.session.options.db.get(), args.from(0)));
    cx.defer(async move |cx| {
        let started_at = Instant::now();
        let result = run(cx, Rc::clone(&call)).await;
        let duration = started_at.elapsed();
        cx.gateway.after_deferred_command(cx.session, call.args(), duration, result.is_err());
        result
    })
}

/// Waits until this node knows every index that was created before the call.
async fn catch_up(cx: &NodeCx<'_>) -> Result {
    let proposer = &cx.gateway.cluster.proposer;
    let is_current = proposer.catch_up_on_records(&proposer.quorum_deadline()).await;
    is_current.then_some(()).ok_or(NOT_CURRENT)
}

#[expect(clippy::needless_pass_by_value, reason = "it is an argument of `map_err`")]
fn failure(error: quoris_search::Error) -> CommandError {
    CommandError::text(error.to_string())
}
