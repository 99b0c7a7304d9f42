//! The commands that create, change, list and drop indexes and their aliases.
//!
//! A change is computed from the local topology, and committed on condition that no other has
//! preceded it. The reply waits until the nodes that answer have it, so that the client's next
//! command sees it on any of them.

use quoris_bus::ProposeError;
use quoris_cluster::CommitError;
use quoris_engine::spec::{
    Categories, Flags, Group, KeyAccess, Spec, Traits, integer, one_of, string, token,
};
use quoris_engine::version::UPGRADE_PENDING;
use quoris_engine::{Args, CommandError, Result, error, options};
use quoris_gateway::registry::Required;
use quoris_gateway::{Outcome, node_error};
use quoris_resp::Writer;
use quoris_search::{Definition, Error};
use quoris_topology::{ByteString, IndexChange, IndexRecord, Indexes};

use super::{Call, NOT_CURRENT, catch_up, coordinator, defer, failure, spec};
use crate::all_nodes::run_on_peers;
use crate::declare::{NodeCommand, NodeCx, Requirement, Scope};
use crate::server::Server;

pub(crate) const COMMANDS: &[NodeCommand] = &[
    CREATE,
    ALTER,
    DROPINDEX,
    ALIASADD,
    ALIASUPDATE,
    ALIASDEL,
    ALIASLIST,
    LIST,
    DEFINITIONS,
    AWAIT,
];

const NOT_COMMITTED: CommandError = CommandError::fixed(
    "CLUSTERDOWN the indexes were not changed: the topology group has no reachable leader",
);
const OVERLOADED: CommandError = CommandError::fixed(
    "TRYAGAIN the indexes were not changed: earlier changes are still waiting for the topology group",
);
const MAY_NOT_DELETE: CommandError = CommandError::fixed(
    "NOPERM A temporary index deletes its documents, so it needs write permission for all of its keys",
);
const ALIAS_TOO_LONG: CommandError = CommandError::fixed("ERR the alias is too long");
const ALIAS_BYTES_MAX: usize = 4096;

/// The memory of an empty index on each node, per argument of its definition.
pub(super) const BYTES_PER_ARGUMENT: u64 = 256;

/// `FT.CREATE index [ON <HASH | JSON>] [option …] SCHEMA field [field …]`
const CREATE: NodeCommand = NodeCommand::new(
    Scope::ClusterSetting,
    spec("ft.create", "Creates a search index.")
        .args(&[
            string("index"),
            one_of("data-type", &[token("hash", "HASH"), token("json", "JSON")])
                .after("ON")
                .optional(),
            string("option").optional().multiple(),
            string("field").after("SCHEMA").multiple(),
        ])
        .arity(-2)
        .complexity("O(1), and O(N) in the background where N is the number of keys.")
        .redis_difference("Indexes can be created in every database."),
    create,
);

/// `FT.ALTER index [SKIPINITIALSCAN] SCHEMA ADD field [field …]`
const ALTER: NodeCommand = NodeCommand::new(
    Scope::ClusterSetting,
    spec("ft.alter", "Adds fields to a search index.")
        .args(&[
            string("index"),
            token("skip-initial-scan", "SKIPINITIALSCAN").optional(),
            token("schema", "SCHEMA"),
            string("field").after("ADD").multiple(),
        ])
        .complexity("O(1), and O(N) in the background where N is the number of keys.")
        .redis_difference("Searches wait until the index has been built again."),
    alter,
);

/// `FT.DROPINDEX index [DD]`
const DROPINDEX: NodeCommand = NodeCommand::new(
    Scope::ClusterSetting,
    spec("ft.dropindex", "Drops a search index, and optionally deletes its documents.")
        .categories(Categories::WRITE.or(Categories::DANGEROUS))
        .args(&[string("index"), token("delete-documents", "DD").optional()])
        .complexity("O(1), or with DD O(N) where N is the number of documents.")
        .redis_difference(
            "`DD` deletes the documents first, so it can be repeated after a failure.",
        ),
    drop_index,
);

/// `FT.ALIASADD alias index`
const ALIASADD: NodeCommand = NodeCommand::new(
    Scope::ClusterSetting,
    spec("ft.aliasadd", "Adds an alias to a search index.")
        .args(&[string("alias"), string("index")]),
    |cx, args, _| set_alias(cx, args, /* may_exist */ false),
);

/// `FT.ALIASUPDATE alias index`
const ALIASUPDATE: NodeCommand = NodeCommand::new(
    Scope::ClusterSetting,
    spec("ft.aliasupdate", "Adds an alias to a search index, or moves it there.")
        .args(&[string("alias"), string("index")]),
    |cx, args, _| set_alias(cx, args, /* may_exist */ true),
);

/// `FT.ALIASDEL alias`
const ALIASDEL: NodeCommand = NodeCommand::new(
    Scope::ClusterSetting,
    spec("ft.aliasdel", "Removes an alias.").args(&[string("alias")]),
    |cx, args, _| {
        edit(cx, args, |cx, call, indexes| {
            let record = without_alias(cx, call, indexes)?.ok_or(failure(Error::NoSuchAlias))?;
            Ok(IndexChange { set: vec![record], ..IndexChange::default() })
        })
    },
);

/// `FT.ALIASLIST index`
const ALIASLIST: NodeCommand = NodeCommand::new(
    Scope::Connection,
    spec("ft.aliaslist", "Lists the aliases of a search index.").args(&[string("index")]),
    list_aliases,
);

/// `FT._LIST`
const LIST: NodeCommand = NodeCommand::new(
    Scope::Connection,
    spec("ft._list", "Lists the search indexes of the database.")
        .categories(Categories::ADMIN)
        .args(&[]),
    list,
);

/// `FT._DEFINITIONS [DICTIONARIES]`
const DEFINITIONS: NodeCommand = NodeCommand::new(
    Scope::Connection,
    spec(
        "ft._definitions",
        "Returns the database, the arguments, the aliases and the synonyms of the search indexes that the user may read.",
    )
    .categories(Categories::ADMIN.or(Categories::DANGEROUS))
    .args(&[token("dictionaries", "DICTIONARIES").optional()])
    .traits(Traits::OBSERVER_POLL)
    .redis_difference(
        "Not in Redis. Each element is a database number, the arguments of `FT.CREATE`, a list \
         of aliases and the reply to `FT.SYNDUMP`, as this node knows them. With `DICTIONARIES`, \
         each is a database number, the name of a spelling dictionary and its words.",
    ),
    |cx, args, reply| {
        match args.len() {
            1 => write_definitions(cx, args, reply),
            2 if args.is_keyword(1, "dictionaries") => write_dictionaries(cx, reply),
            _ => return Err(error::SYNTAX),
        }
        Ok(Outcome::Done)
    },
)
.requirement(Requirement::Backup);

/// `QUORIS.AWAIT-INDEXES version`
const AWAIT: NodeCommand = NodeCommand::new(
    Scope::Connection,
    Spec::new(
        "quoris.await-indexes",
        Group::Server,
        "0.1.0",
        "Waits for a version of the indexes.",
    )
    .args(&[integer("version")])
    .flags(Flags::INTERNAL.or(Flags::NOSCRIPT).or(Flags::LOADING))
    .traits(Traits::ANSWERS_PEERS),
    |cx, args, _| {
        let version = options::bounded(args.get(1), .., error::NOT_INTEGER)?;
        cx.defer(async move |cx| {
            wait_for_version(cx.server, version).await;
            cx.reply(|reply| reply.simple("OK"))
        })
    },
);

fn create(cx: &mut NodeCx<'_>, args: Args<'_>, _: &mut Writer<'_>) -> Result<Outcome> {
    edit(cx, args, |cx, call, indexes| {
        let definition = Definition::parse(&call.arguments()).map_err(failure)?;
        call.check_access(cx, &definition, KeyAccess::READ)?;
        // A temporary index deletes its documents.
        if definition.idle_limit().is_some() {
            call.check_access(cx, &definition, KeyAccess::REMOVE).map_err(|_| MAY_NOT_DELETE)?;
            let deletion =
                Call::new(call.db, [&b"ft.dropindex"[..], definition.name(), b"dd"].into_iter());
            cx.gateway.acl.check_again(cx.session, &deletion.bytes)?;
        }
        definition.check_cost().map_err(failure)?;
        if indexes.find(call.db, definition.name()).is_some() {
            return Err(failure(Error::IndexExists));
        }
        let record = new_record(cx, call.db, &definition, None)?;
        Ok(IndexChange { set: vec![record], ..IndexChange::default() })
    })
}

fn alter(cx: &mut NodeCx<'_>, args: Args<'_>, _: &mut Writer<'_>) -> Result<Outcome> {
    edit(cx, args, |cx, call, indexes| {
        let record = find(cx, call, indexes, call.args().get(1))?;
        let definition = cx.server.shard.index_definition(record).map_err(failure)?;
        let definition = definition.altered(&call.arguments()).map_err(failure)?;
        definition.check_cost().map_err(failure)?;
        let record = new_record(cx, call.db, &definition, Some(record))?;
        Ok(IndexChange { set: vec![record], ..IndexChange::default() })
    })
}

fn drop_index(cx: &mut NodeCx<'_>, args: Args<'_>, _: &mut Writer<'_>) -> Result<Outcome> {
    let deletes_documents = match args.len() {
        2 => false,
        // redis-py 5 and valkey-py send this instead of omitting the option.
        3 if args.get(2).is_empty() => false,
        3 if args.is_keyword(2, "dd") => true,
        _ => return Err(CommandError::fixed("Unknown argument")),
    };
    if deletes_documents && cx.gateway.routing.has_master() {
        return Err(node_error::READ_ONLY);
    }
    defer(cx, args, async move |cx, call| {
        let name = call.args().get(1);
        // Redis OM for Node.js tolerates only this text, which is that of Redis Stack.
        let rename = |error: CommandError| {
            let is_missing = error == failure(Error::no_such_index(name));
            if is_missing { CommandError::fixed("Unknown Index name") } else { error }
        };
        let mut emptied = None;
        if deletes_documents {
            emptied = Some(coordinator::delete_documents(cx, &call).await.map_err(rename)?);
        }
        commit(cx.server, |indexes| {
            let id = match emptied {
                Some(id) if indexes.contains(id) => id,
                Some(_) => find(cx, &call, indexes, name).and(Err(coordinator::REPLACED))?,
                None => find(cx, &call, indexes, name)?.id,
            };
            Ok(IndexChange { remove: vec![id], ..IndexChange::default() })
        })
        .await
        .map_err(rename)?;
        cx.reply(|reply| reply.simple("OK"))
    })
}

/// Drops the indexes and dictionaries with these IDs, if they still exist.
pub(crate) async fn drop_all(server: &Server, ids: &[u64]) -> Result {
    commit(server, |_| Ok(IndexChange { remove: ids.to_vec(), ..IndexChange::default() })).await
}

fn set_alias(cx: &mut NodeCx<'_>, args: Args<'_>, may_exist: bool) -> Result<Outcome> {
    if args[1].len() > ALIAS_BYTES_MAX {
        return Err(ALIAS_TOO_LONG);
    }
    edit(cx, args, move |cx, call, indexes| {
        let alias = call.args().get(1);
        let mut target = find(cx, call, indexes, call.args().get(2))?.clone();
        if indexes.find(call.db, alias).is_some_and(|it| !may_exist || it.name.0 == alias) {
            return Err(failure(Error::AliasExists));
        }
        let previous = without_alias(cx, call, indexes)?;
        target.aliases.retain(|it| it.0 != alias);
        target.aliases.push(ByteString(alias.to_vec()));
        // The target comes last, because it may be the previous index.
        Ok(IndexChange {
            set: previous.into_iter().chain([target]).collect(),
            ..Default::default()
        })
    })
}

/// Returns the record that has the alias in argument 1, without that alias.
fn without_alias(cx: &NodeCx<'_>, call: &Call, indexes: &Indexes) -> Result<Option<IndexRecord>> {
    let alias = call.args().get(1);
    if !indexes.find(call.db, alias).is_some_and(|record| record.has_alias(alias)) {
        return Ok(None);
    }
    let mut record = find(cx, call, indexes, alias)?.clone();
    record.aliases.retain(|it| it.0 != alias);
    Ok(Some(record))
}

/// Looks up an index that the client may read.
pub(super) fn find<'a>(
    cx: &NodeCx<'_>,
    call: &Call,
    indexes: &'a Indexes,
    name: &[u8],
) -> Result<&'a IndexRecord> {
    let record = indexes.find(call.db, name).ok_or_else(|| failure(Error::no_such_index(name)))?;
    let definition = cx.server.shard.index_definition(record).map_err(failure)?;
    call.check_access(cx, &definition, KeyAccess::READ)?;
    Ok(record)
}

/// It takes over the aliases and the synonyms of `previous`.
fn new_record(
    cx: &NodeCx<'_>,
    db: u16,
    definition: &Definition,
    previous: Option<&IndexRecord>,
) -> Result<IndexRecord> {
    if cx.server.gateway.cluster.view.topology().cluster_version() < definition.min_version() {
        return Err(UPGRADE_PENDING);
    }
    let mut arguments: Vec<_> = definition.to_arguments().into_iter().map(ByteString).collect();
    let name = arguments.remove(0);
    let (aliases, synonyms) =
        previous.map(|it| (it.aliases.clone(), it.synonyms.clone())).unwrap_or_default();
    let record =
        IndexRecord { id: cx.server.entropy.next_u64(), db, name, arguments, aliases, synonyms };
    let decoded_bytes = record.arguments.len() as u64 * BYTES_PER_ARGUMENT;
    cx.server.shard.admit_topology_change(record.bytes(), decoded_bytes)?;
    Ok(record)
}

/// Completes a command by committing the result of `change`.
pub(super) fn edit(
    cx: &NodeCx<'_>,
    args: Args<'_>,
    change: impl Fn(&NodeCx<'_>, &Call, &Indexes) -> Result<IndexChange> + 'static,
) -> Result<Outcome> {
    defer(cx, args, async move |cx, call| {
        commit(cx.server, |indexes| change(cx, &call, indexes)).await?;
        cx.reply(|reply| reply.simple("OK"))
    })
}

/// Commits the result of `change`, which is called again if the local topology was stale, and waits
/// until the nodes that answer have it.
pub(super) async fn commit(
    server: &Server,
    change: impl Fn(&Indexes) -> Result<IndexChange>,
) -> Result {
    let cluster = &server.gateway.cluster;
    let limit = server.gateway.config.borrow().standalone_timeout();
    let limit = limit.max(cluster.peers.timing().quorum_timeout());
    let new_deadline = || cluster.peers.deadline(limit, cluster.groups.voters());
    // This node's changes would only conflict with each other.
    let turn = new_deadline().run(server.search.changes.lock()).await.map_err(|_| OVERLOADED)?;
    let deadline = &new_deadline();
    let id = server.entropy.next_u64();
    let version = loop {
        let topology = cluster.view.topology();
        let base_version = topology.indexes().version();
        let error = match change(topology.indexes()) {
            Ok(change) => {
                let change = IndexChange { id, base_version, ..change };
                match cluster.proposer.commit_indexes(change, deadline).await {
                    Ok(version) => break version,
                    Err(ProposeError::Refused(reason)) => {
                        CommandError::text(format!("ERR {}", String::from_utf8_lossy(&reason)))
                    }
                    Err(ProposeError::NotAppended { .. }) => return Err(NOT_COMMITTED),
                    Err(ProposeError::Unknown) => {
                        return Err(CommandError::text(format!(
                            "ERR {}",
                            CommitError::Unavailable
                        )));
                    }
                }
            }
            Err(error) => error,
        };
        if !cluster.proposer.catch_up_on_records(deadline).await {
            return Err(NOT_CURRENT);
        }
        if cluster.view.topology().indexes().version() == base_version {
            return Err(error);
        }
    };
    // The change is committed, so a node that is slow to learn of it does not make it fail.
    let _ = deadline.run(wait_for_version(server, version)).await;
    drop(turn);
    let version = version.to_string();
    let call = Call::new(0, [AWAIT.command.spec.name, &version].map(str::as_bytes).into_iter());
    run_on_peers(&server.gateway, &call.args(), Required::None).await;
    Ok(())
}

async fn wait_for_version(server: &Server, version: u64) {
    let view = &server.gateway.cluster.view;
    // The sender lives as long as this node.
    let _ = view.changes().wait_for(|()| view.topology().indexes().version() >= version).await;
}

fn is_visible(cx: &NodeCx<'_>, call: &Call, record: &IndexRecord) -> bool {
    let definition = cx.server.shard.index_definition(record);
    definition.is_ok_and(|it| call.is_permitted(cx, &it, KeyAccess::READ))
}

fn list(cx: &mut NodeCx<'_>, args: Args<'_>, _: &mut Writer<'_>) -> Result<Outcome> {
    defer(cx, args, async |cx, call| {
        catch_up(cx).await?;
        let topology = cx.gateway.cluster.view.topology();
        let records = topology.indexes().in_database(call.db);
        let records = records.filter(|record| is_visible(cx, &call, record));
        let names: Vec<_> = records.map(|record| &record.name.0).collect();
        cx.reply(|reply| {
            reply.set(names.len());
            names.iter().for_each(|name| reply.bulk(name));
        })
    })
}

fn list_aliases(cx: &mut NodeCx<'_>, args: Args<'_>, _: &mut Writer<'_>) -> Result<Outcome> {
    defer(cx, args, async |cx, call| {
        catch_up(cx).await?;
        let (topology, name) = (cx.gateway.cluster.view.topology(), call.args().get(1));
        let record = find(cx, &call, topology.indexes(), name)?;
        if record.name.0 != name {
            return Err(failure(Error::no_such_index(name)));
        }
        cx.reply(|reply| {
            reply.set(record.aliases.len());
            record.aliases.iter().for_each(|alias| reply.bulk(&alias.0));
        })
    })
}

fn write_definitions(cx: &NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) {
    let (topology, call) = (cx.gateway.cluster.view.topology(), Call::new(0, args.from(0)));
    let records = topology.indexes().records();
    let records: Vec<_> = records.filter(|record| is_visible(cx, &call, record)).collect();
    reply.array(records.len());
    for IndexRecord { db, name, arguments, aliases, synonyms, .. } in records {
        reply.array(4);
        reply.integer((*db).into());
        reply.array(1 + arguments.len());
        [name].into_iter().chain(arguments).for_each(|argument| reply.bulk(&argument.0));
        reply.array(aliases.len());
        aliases.iter().for_each(|alias| reply.bulk(&alias.0));
        super::synonyms::write(synonyms, reply);
    }
}

fn write_dictionaries(cx: &NodeCx<'_>, reply: &mut Writer<'_>) {
    let topology = cx.gateway.cluster.view.topology();
    reply.array(topology.indexes().dictionaries().count());
    for dictionary in topology.indexes().dictionaries() {
        reply.array(3);
        reply.integer(dictionary.db.into());
        reply.bulk(&dictionary.name.0);
        super::dictionaries::write(Some(dictionary), reply);
    }
}
