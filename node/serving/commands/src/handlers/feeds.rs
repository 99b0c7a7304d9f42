//! `FEED.CREATE`, `FEED.DROP` and `FEED.LIST`. They change the definitions in the topology, and reply once
//! every shard has installed them.

use std::collections::BTreeSet;

use futures::future::join_all;
use quoris_bus::Deadline;
use quoris_cluster::CommitError;
use quoris_engine::commands::feeds::NO_SUCH_FEED;
use quoris_engine::options::Keyword;
use quoris_engine::spec::{
    Categories, Flags, Group, KeyAccess, Spec, Traits, integer, one_of, string, token,
};
use quoris_engine::{Args, CommandError, Result, error};
use quoris_gateway::Outcome;
use quoris_gateway::acl::{Context, Reason};
use quoris_resp::{Span, Writer, encode_command};
use quoris_shard::StreamError;
use quoris_shard_api::parse_spans;
use quoris_topology::Change;
use quoris_types::feed::{DEFAULT_STREAM_BYTES_MAX, Event, Feed, Feeds, NAME_BYTES_MAX, WhenFull};
use quoris_types::version::FEEDS;

use crate::declare::{NodeCommand, NodeCx, Scope};
use crate::server::Server;

pub(super) const COMMANDS: &[NodeCommand] = &[CREATE, DROP, LIST];

const STREAM_BYTES_MIN: u64 = 64 << 10;

const BAD_NAME: CommandError = CommandError::fixed(
    "ERR the name of a feed has 1 to 256 letters, digits, dashes, dots and underscores",
);
const TOO_LONG: CommandError =
    CommandError::fixed("ERR the prefix and the stream's name are limited to 256 bytes");
const BAD_EVENTS: CommandError =
    CommandError::fixed("ERR EVENTS takes set, del, expired and evicted, separated by commas");
const BAD_LIMIT: CommandError = CommandError::fixed("ERR MAXBYTES must be at least 65536");
const NO_PERMISSION: CommandError = CommandError::fixed(
    "NOPERM a feed needs permission to read all keys with its prefix, and to write its stream",
);
const ON_REPLICA: CommandError =
    CommandError::fixed("ERR a replica cannot have feeds; run REPLICAOF NO ONE first");
const NOT_CHANGED: CommandError = CommandError::fixed(
    "CLUSTERDOWN the feeds were not changed: the topology group or the stream's shard is unavailable",
);
const NOT_CURRENT: CommandError = CommandError::fixed(
    "CLUSTERDOWN the feeds may be outdated: this node cannot reach a quorum of the topology group",
);
const NOT_INSTALLED: CommandError = CommandError::fixed(quoris_types::with_code!(
    ChangeInDoubt,
    "ERR the change is stored, but not every shard has it yet; repeat the command to wait for them"
));

const fn spec(name: &'static str, summary: &'static str) -> Spec {
    Spec::new(name, Group::Stream, "0.1.0", summary)
        .flags(Flags::NOSCRIPT)
        .complexity("O(N) where N is the number of feeds and shards.")
        .min_engine_version(FEEDS)
}

/// `FEED.CREATE name stream [PREFIX prefix] [EVENTS events] [VALUES] [MAXBYTES bytes]
/// [WHENFULL <REFUSE | DROP>]`
const CREATE: NodeCommand = NodeCommand::new(
    Scope::ClusterSetting,
    spec("feed.create", "Starts to append the changes of keys to a stream.")
        .args(&[
            string("name"),
            string("stream"),
            string("prefix").after("PREFIX").optional(),
            string("events").after("EVENTS").optional(),
            token("values", "VALUES").optional(),
            integer("bytes").after("MAXBYTES").optional(),
            one_of("policy", &[token("refuse", "REFUSE"), token("drop", "DROP")])
                .after("WHENFULL")
                .optional(),
        ])
        .categories(Categories::WRITE.or(Categories::DANGEROUS))
        .redis_difference("Not in Redis. Succeeds if an identical feed exists."),
    create,
);

/// `FEED.DROP name`
const DROP: NodeCommand = NodeCommand::new(
    Scope::ClusterSetting,
    spec("feed.drop", "Removes a feed, and keeps its stream.")
        .args(&[string("name")])
        .categories(Categories::WRITE.or(Categories::DANGEROUS))
        .redis_difference("Not in Redis."),
    drop_feed,
);

/// `FEED.LIST`
const LIST: NodeCommand = NodeCommand::new(
    Scope::Connection,
    spec("feed.list", "Returns the feeds whose streams the user may read.")
        .categories(Categories::READ)
        .traits(Traits::OBSERVER_POLL)
        .redis_difference("Not in Redis. `INFO feeds` shows their state."),
    list,
);

/// A client's command, kept for the checks of permissions while it waits.
struct Call {
    bytes: Vec<u8>,
    spans: Vec<Span>,
}

impl Call {
    fn new(args: &Args<'_>) -> Self {
        let mut bytes = Vec::new();
        encode_command(&mut bytes, args.from(0));
        Call { spans: parse_spans(&bytes), bytes }
    }

    fn may_access_stream(&self, cx: &NodeCx<'_>, feed: &Feed, access: KeyAccess) -> bool {
        let args = Args::new(&self.bytes, &self.spans);
        let entry = cx.gateway.registry.find(&args).expect("the command has been dispatched");
        cx.session.may_access_key(entry, &args, &feed.stream, access)
    }

    fn check_owner(&self, cx: &NodeCx<'_>, feed: &Feed) -> Result {
        let args = Args::new(&self.bytes, &self.spans);
        let entry = cx.gateway.registry.find(&args).expect("the command has been dispatched");
        if cx.session.may_access_prefixes(entry, &args, &[&feed.prefix], KeyAccess::READ)
            && self.may_access_stream(cx, feed, KeyAccess::INSERT)
        {
            return Ok(());
        }
        let names = (feed.stream.clone(), cx.session.auth.user_name());
        cx.gateway.acl.log_denial(cx.session, Reason::Key, Context::TopLevel, names);
        Err(NO_PERMISSION)
    }
}

fn parse(args: &Args<'_>, db: u16, id: u64) -> Result<Feed> {
    let is_valid = |name: &&str| {
        (1..=NAME_BYTES_MAX).contains(&name.len())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
    };
    let name = str::from_utf8(&args[1]).ok().filter(is_valid).ok_or(BAD_NAME)?;
    let bounded = |arg: &[u8]| (arg.len() <= NAME_BYTES_MAX).then(|| arg.to_vec()).ok_or(TOO_LONG);
    let mut feed = Feed {
        id,
        name: name.to_owned(),
        db,
        prefix: Vec::new(),
        stream: bounded(&args[2])?,
        events: Event::ALL.into(),
        has_values: false,
        stream_bytes_max: DEFAULT_STREAM_BYTES_MAX,
        when_full: WhenFull::Refuse,
    };
    let mut parser = args.options(3);
    while let Some(option) = parser.next_keyword() {
        match &*option {
            b"prefix" => feed.prefix = bounded(parser.value()?)?,
            b"events" => feed.events = parse_events(parser.value()?).ok_or(BAD_EVENTS)?,
            b"values" => feed.has_values = true,
            b"maxbytes" => {
                feed.stream_bytes_max = parser.integer_in(STREAM_BYTES_MIN.., BAD_LIMIT)?
            }
            b"whenfull" => {
                feed.when_full = match parser.next_keyword().as_deref() {
                    Some(b"refuse") => WhenFull::Refuse,
                    Some(b"drop") => WhenFull::Drop,
                    _ => return Err(error::SYNTAX),
                };
            }
            _ => return Err(error::SYNTAX),
        }
    }
    Ok(feed)
}

fn parse_events(list: &[u8]) -> Option<Vec<Event>> {
    let mut selected = BTreeSet::new();
    for name in list.split(|byte| *byte == b',') {
        let keyword = Keyword::new(name);
        selected.insert(Event::ALL.into_iter().find(|it| it.name().as_bytes() == &*keyword)?);
    }
    Some(selected.into_iter().collect())
}

fn create(cx: &mut NodeCx<'_>, args: Args<'_>, _: &mut Writer<'_>) -> Result<Outcome> {
    let feed = parse(&args, cx.session.options.db.get(), cx.server.entropy.next_u64())?;
    Call::new(&args).check_owner(cx, &feed)?;
    cx.gateway.check_membership()?;
    if cx.gateway.routing.has_master() {
        return Err(ON_REPLICA);
    }
    cx.defer(async move |cx| {
        let (shard_feeds, deadline) = (cx.server.shard.feeds(), &new_deadline(cx.server));
        let checked = deadline.run(shard_feeds.check_stream(feed.db, &feed.stream)).await;
        checked.map_err(|_| NOT_CHANGED)?.map_err(stream_error)?;
        let feeds = change(cx.server, |feeds| {
            let existing = feeds.by_name(feed.name.as_bytes());
            if existing.is_some_and(|it| *it == Feed { id: it.id, ..feed.clone() }) {
                return Ok(None);
            }
            feeds.with(feed.clone()).map(Some).map_err(|it| CommandError::text(format!("ERR {it}")))
        })
        .await?;
        let stored = feeds.by_name(feed.name.as_bytes()).expect("it was found or added");
        let opened = new_deadline(cx.server).run(shard_feeds.open_stream(stored)).await;
        if let Err(error) = opened.map_err(|_| NOT_INSTALLED)? {
            // The key was written between the check and the installation.
            change(cx.server, |feeds| Ok(feeds.by_id(feed.id).map(|it| feeds.without(it.id))))
                .await?;
            return Err(stream_error(error));
        }
        cx.reply(|reply| reply.simple("OK"))
    })
}

fn drop_feed(cx: &mut NodeCx<'_>, args: Args<'_>, _: &mut Writer<'_>) -> Result<Outcome> {
    let name = args[1][..args[1].len().min(NAME_BYTES_MAX + 1)].to_vec();
    let call = Call::new(&args);
    cx.gateway.check_membership()?;
    cx.defer(async move |cx| {
        let mut has_existed = false;
        change(cx.server, |feeds| {
            let Some(feed) = feeds.by_name(&name) else { return Ok(None) };
            has_existed = true;
            call.check_owner(cx, feed)?;
            Ok(Some(feeds.without(feed.id)))
        })
        .await?;
        if has_existed { cx.reply(|reply| reply.simple("OK")) } else { Err(NO_SUCH_FEED) }
    })
}

fn list(cx: &mut NodeCx<'_>, args: Args<'_>, _: &mut Writer<'_>) -> Result<Outcome> {
    let call = Call::new(&args);
    cx.defer(async move |cx| {
        let cluster = &cx.gateway.cluster;
        if !cluster.proposer.catch_up_on_records(&cluster.proposer.quorum_deadline()).await {
            return Err(NOT_CURRENT);
        }
        let topology = cluster.view.topology();
        let feeds = topology.feeds().definitions.iter();
        let feeds: Vec<_> =
            feeds.filter(|it| call.may_access_stream(cx, it, KeyAccess::READ)).collect();
        cx.reply(|reply| {
            reply.array(feeds.len());
            feeds.into_iter().for_each(|feed| write_feed(feed, reply));
        })
    })
}

fn write_feed(feed: &Feed, reply: &mut Writer<'_>) {
    let events: Vec<_> = feed.events.iter().map(|event| event.name()).collect();
    let events = events.join(",");
    let texts: [(&str, &[u8]); 5] = [
        ("name", feed.name.as_bytes()),
        ("stream", &feed.stream),
        ("prefix", &feed.prefix),
        ("events", events.as_bytes()),
        ("whenfull", feed.when_full.name().as_bytes()),
    ];
    let numbers = [
        ("db", feed.db.into()),
        ("values", feed.has_values.into()),
        ("maxbytes", feed.stream_bytes_max),
    ];
    reply.map(texts.len() + numbers.len());
    for (name, text) in texts {
        reply.bulk(name.as_bytes());
        reply.bulk(text);
    }
    for (name, number) in numbers {
        reply.bulk(name.as_bytes());
        reply.integer(number as i64);
    }
}

fn stream_error(error: StreamError) -> CommandError {
    match error {
        StreamError::WrongType => error::WRONG_TYPE,
        StreamError::Full => error::OUT_OF_MEMORY,
    }
}

fn new_deadline(server: &Server) -> Deadline {
    let cluster = &server.gateway.cluster;
    let limit = server.gateway.config.borrow().standalone_timeout();
    cluster
        .peers
        .deadline(limit.max(cluster.peers.timing().quorum_timeout()), cluster.groups.voters())
}

/// Commits the definitions that `next` derives from the current ones, unless it returns `None`, and
/// waits until every shard has them.
async fn change(
    server: &Server,
    mut next: impl FnMut(&Feeds) -> Result<Option<Feeds>>,
) -> Result<Feeds> {
    let (cluster, deadline) = (&server.gateway.cluster, &new_deadline(server));
    let feeds = loop {
        if !cluster.proposer.catch_up_on_records(deadline).await || deadline.has_passed() {
            return Err(NOT_CHANGED);
        }
        let current = cluster.view.topology().feeds().clone();
        let Some(feeds) = next(&current)? else { break current };
        match cluster.proposer.commit_change(&Change::SetFeeds(feeds)).await {
            // The next round finds this change, or the one that has preceded it.
            Ok(()) | Err(CommitError::Refused(_)) => {}
            Err(error) => return Err(CommandError::text(format!("ERR {error}"))),
        }
    };
    let topology = cluster.view.topology();
    // A shard that joins later installs them before it accepts keys.
    let installed = topology
        .shards()
        .iter()
        .map(|shard| server.shard.feeds().await_shard(shard.id, feeds.version));
    new_deadline(server).run(join_all(installed)).await.map_err(|_| NOT_INSTALLED)?;
    Ok(feeds)
}
