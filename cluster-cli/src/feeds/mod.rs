//! `cluster-cli feed`: creates, lists and drops change feeds.

mod existing;

use quoris_diagnostics::feeds::{FeedState, feed_states};
use quoris_resp::Reply;
use quoris_types::feed::{Event, Feed, WhenFull};
use serde_json::{Value, json};

use crate::{
    args::{ClusterTarget, CreateFeed, DropFeed, FeedCommand, FullPolicy},
    connect::{Client, Connector, ReplyExt as _},
    error::{CliError, CliResult},
    table::{format_bytes, format_count, format_table, pluralize},
    terminal::{Progress, confirm, print_line},
    writer::{Request, Writer},
};

pub async fn run(command: &FeedCommand, connector: &Connector) -> CliResult {
    match command {
        FeedCommand::Create(args) => create(args, connector).await,
        FeedCommand::List(target) => list(target, connector).await,
        FeedCommand::Drop(args) => drop_feed(args, connector).await,
    }
}

async fn create(args: &CreateFeed, connector: &Connector) -> CliResult {
    if args.existing && !args.events.contains(&Event::Set) {
        return Err(CliError::aborted("--existing makes `set` records; add that to --events"));
    }
    if args.prefix.ends_with('*') {
        return Err(CliError::aborted("--prefix is plain text, not a pattern; remove the *"));
    }
    let feed = Feed {
        id: 0,
        name: args.name.clone(),
        db: args.db,
        prefix: args.prefix.clone().into(),
        stream: args.stream.clone().into(),
        events: args.events.clone(),
        has_values: args.values,
        stream_bytes_max: args.max_bytes,
        when_full: match args.when_full {
            FullPolicy::Refuse => WhenFull::Refuse,
            FullPolicy::Drop => WhenFull::Drop,
        },
    };
    let view = Client::open(&args.target.node, connector).await?.view().await?;
    let mut writer = Writer::new(&args.target.node, connector.clone(), view);
    ensure_exists(&feed, &mut writer).await?;
    let mut text = format!("the feed {} appends to {}", args.name, args.stream);
    let mut recorded = None;
    if args.existing {
        let mut progress = Progress::new(args.target.output.json);
        let count = existing::record(&feed, &mut writer, &mut progress).await.map_err(|error| {
            CliError::unfinished(format!(
                "the feed exists, but lacks some existing keys: {error}; repeat this command"
            ))
        })?;
        progress.finish();
        text = format!("{text}; recorded {}", pluralize(count, "existing key"));
        recorded = Some(count);
    }
    let json = json!({ "name": args.name, "stream": args.stream, "existing_keys": recorded });
    args.target.output.print(json, text);
    Ok(())
}

/// Creates `feed` under a new ID, unless the cluster has an identical one.
pub async fn ensure_exists(feed: &Feed, cluster: &mut Writer) -> CliResult {
    let events: Vec<_> = feed.events.iter().map(|event| event.name()).collect();
    let (events, bytes_max) = (events.join(","), feed.stream_bytes_max.to_string());
    let mut args = vec![b"FEED.CREATE", feed.name.as_bytes(), &feed.stream];
    args.extend([b"PREFIX", &feed.prefix[..], b"EVENTS", events.as_bytes()]);
    args.extend([b"MAXBYTES", bytes_max.as_bytes(), b"WHENFULL", feed.when_full.name().as_bytes()]);
    args.extend(feed.has_values.then_some(&b"VALUES"[..]));
    cluster.send_with_retry(vec![Request::keyless(feed.db, &args)]).await.map(drop)
}

async fn drop_feed(args: &DropFeed, connector: &Connector) -> CliResult {
    let mut client = Client::open(&args.target.node, connector).await?;
    let feeds = client.call(&["FEED.LIST"]).await?;
    if !feeds.items().iter().any(|feed| text_of(feed, "name") == args.name) {
        return Err(CliError::aborted(format!("there is no feed {:?}", args.name)));
    }
    confirm(
        &format!("Drop the feed {}? Its consumers miss all later changes.", args.name),
        args.yes,
    )?;
    client.call(&["FEED.DROP", &args.name]).await?;
    let text = format!("dropped the feed {}; its stream is an ordinary key", args.name);
    args.target.output.print(json!({ "dropped": args.name }), text);
    Ok(())
}

async fn list(target: &ClusterTarget, connector: &Connector) -> CliResult {
    let mut client = Client::open(&target.node, connector).await?;
    let reply = client.call(&["FEED.LIST"]).await?;
    let states = feed_states(&client.cluster_status().await?);
    let state_of = |feed| states.get(&text_of(feed, "name")).filter(|state| state.is_complete);
    let feeds = reply.items().iter().map(|feed| (feed, state_of(feed)));
    if target.output.json {
        print_line(json!({ "feeds": feeds.map(to_json).collect::<Vec<_>>() }));
    } else if reply.items().is_empty() {
        print_line("no feeds");
    } else {
        let heading = [
            "NAME",
            "DB",
            "KEYS",
            "EVENTS",
            "VALUES",
            "STREAM",
            "WHEN FULL",
            "LIMIT",
            "USED",
            "UNDELIVERED",
            "DROPPED",
        ];
        let rows: Vec<_> = feeds.map(to_row).collect();
        print_line(format_table(&heading, &rows, &[1, 7, 8, 9, 10]).trim_end());
    }
    Ok(())
}

fn text_of(feed: &Reply, field: &str) -> String {
    feed.field(field).and_then(Reply::as_bytes).unwrap_or_default().escape_ascii().to_string()
}

fn number_of(feed: &Reply, field: &str) -> u64 {
    feed.field(field).and_then(Reply::as_integer).unwrap_or_default() as u64
}

fn to_json((feed, state): (&Reply, Option<&FeedState>)) -> Value {
    json!({
        "name": text_of(feed, "name"),
        "db": number_of(feed, "db"),
        "prefix": text_of(feed, "prefix"),
        "stream": text_of(feed, "stream"),
        "events": text_of(feed, "events").split(',').collect::<Vec<_>>(),
        "values": number_of(feed, "values") == 1,
        "max_bytes": number_of(feed, "maxbytes"),
        "when_full": text_of(feed, "whenfull"),
        "stream_bytes": state.map(|it| it.stream_bytes),
        "undelivered_records": state.map(|it| it.outbox_items),
        "dropped_records": state.map(|it| it.dropped_records),
    })
}

fn to_row((feed, state): (&Reply, Option<&FeedState>)) -> Vec<String> {
    let known = |format: fn(&FeedState) -> String| state.map_or_else(|| "unknown".into(), format);
    vec![
        text_of(feed, "name"),
        number_of(feed, "db").to_string(),
        text_of(feed, "prefix") + "*",
        text_of(feed, "events"),
        if number_of(feed, "values") == 1 { "yes" } else { "no" }.into(),
        text_of(feed, "stream"),
        text_of(feed, "whenfull"),
        format_bytes(number_of(feed, "maxbytes")),
        known(|state| format_bytes(state.stream_bytes)),
        known(|state| format_count(state.outbox_items)),
        known(|state| format_count(state.dropped_records)),
    ]
}
