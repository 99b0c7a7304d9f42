//! `cluster-cli import` and `export`: a Redis or Valkey that is in use moves into a cluster, and its clients
//! after it; and the way back is kept open.
//!
//! Both copy values. What changes at the source is learnt by its name only ([`follow`]), and then the value is
//! read anew, and replaces what the target has.
//!
//! ```text
//!          ┌─ all keys, as a file or one by one ───────┐
//!  source ─┤                                           ├─▶ RESTORE or DEL ─▶ target
//!          └─ names of what changes ─▶ changes ─▶ DUMP ┘
//! ```
//!
//! So nothing is done twice, whatever breaks off and begins again; a write may concern keys of any slots; and
//! a key that changes a thousand times a second is copied as often as there is time.

mod changes;
mod compare;
mod copy;
mod follow;
pub mod shadow;
mod source;
mod switch;

use futures::future::try_join_all;
use serde_json::json;
use tempfile::TempDir;
use tokio::signal::ctrl_c;

use self::{
    copy::{Copier, End},
    source::{Source, facts},
};
use crate::{
    address::Address,
    args::{Export, Import},
    confirm::confirm,
    endpoint::Endpoint,
    failure::{Failure, Outcome},
    login::Login,
    output::say,
    progress::Progress,
    restore,
    selection::Selection,
    survey,
    table::{bytes, counted},
    view::{Member, Role, Shard, View},
    wire::Connection,
    writer::Writer,
};

/// Runs `import`.
pub async fn import(args: &Import) -> Outcome {
    let sources = Source::find(&args.source.address, &args.source.login()).await?;
    let password = args.access.password.as_deref();
    let survey = survey::take(&args.node, password).await?;
    if args.consent.dry_run {
        return describe(&sources, &args.selection, &args.node).await;
    }
    restore::check(&survey, args.replace, args.consent.yes)?;
    let writer = Writer::new(&args.node, Login::own(password), survey.view);
    let end = if args.cut_over { End::ChangeOver } else { End::Never };
    let wanted = (sources.as_slice(), &args.selection);
    copy(wanted, writer, (end, !args.replace), args.output.json).await
}

/// Runs `export`.
pub async fn export(args: &Export) -> Outcome {
    let there = Login::new(args.target_user.as_deref(), args.target_password.as_deref());
    let sources = Source::find(&args.node, &Login::own(args.access.password.as_deref())).await?;
    let view = view_of(&args.target, &there).await?;
    if args.consent.dry_run {
        return describe(&sources, &args.selection, &args.target).await;
    }
    let writer = Writer::new(&args.target, there, view);
    let mut keys = 0;
    for mut leader in writer.connect_to_leaders().await? {
        keys += facts(&mut leader).await?.databases().iter().map(|(_, keys)| keys).sum::<u64>();
    }
    if keys > 0 && !args.replace {
        return Err(Failure::refused(format!(
            "{} has {}; add --replace to overwrite those of the same names and keep the others",
            args.target,
            counted(keys, "key")
        )));
    }
    if keys > 0 {
        confirm("Overwrite keys of the same names?", args.consent.yes)?;
    }
    let end = if args.once { End::WhenCopied } else { End::Never };
    let wanted = (sources.as_slice(), &args.selection);
    copy(wanted, writer, (end, !args.replace), args.output.json).await
}

/// Who has which slots where keys are to go. A server without a cluster has them all.
async fn view_of(address: &Endpoint, login: &Login) -> Outcome<View> {
    let mut server = Connection::open_as(address, login).await?;
    let facts = facts(&mut server).await?;
    if facts.number("cluster_enabled") != 0 {
        return server.view().await;
    }
    if facts.text("role") == "slave" {
        return Err(Failure::refused(format!("{address} is a replica, which takes no writes")));
    }
    let member = Member {
        id: String::new(),
        cluster: server.identity().cluster.clone(),
        shard: server.identity().shard.clone(),
        address: address.address().clone(),
        zone: String::new(),
        role: Role::Leader,
        offset: 0,
    };
    let shard = Shard { id: String::new(), slots: vec![(0, u16::MAX)], members: vec![member] };
    Ok(View { shards: vec![shard] })
}

/// Copies until the end that was wanted, or until Ctrl-C.
async fn copy(
    (sources, selection): (&[Source], &Selection),
    writer: Writer,
    (end, is_mirror): (End, bool),
    is_json: bool,
) -> Outcome {
    let dir = TempDir::new().map_err(|error| {
        Failure::refused(format!("cannot make a temporary directory: {error}; see TMPDIR"))
    })?;
    let mut copier =
        Copier::new(sources, selection, writer, is_mirror, Progress::new(is_json)).await?;
    let followers = try_join_all(sources.iter().map(|source| follow::follow(source, dir.path())));
    let switched = tokio::select! {
        failure = followers => return Err(failure.expect_err("they follow for ever")),
        switched = copier.run(end) => Some(switched?),
        _ = ctrl_c() => None,
    };
    let total = copier.end();
    if is_json {
        let switched = switched.flatten();
        let compared = switched.map(|switched| switched.compared);
        say(json!({
            "keys": total.keys,
            "changes": total.changes,
            "left": total.left,
            "cut_over": compared.is_some(),
            "compared": compared,
            "source_refuses_writes": switched.is_some_and(|switched| switched.is_closed),
        }));
        return Ok(());
    }
    let (keys, changes) = (counted(total.keys, "key"), counted(total.changes, "change"));
    say(format_args!("copied {keys}, and {changes} since"));
    match switched {
        Some(Some(switched)) => say(switched.summary(sources[0].address())),
        Some(None) => {}
        None => say(format_args!("stopped with {} to copy", counted(total.left, "change"))),
    }
    Ok(())
}

/// Says what would be copied.
async fn describe(sources: &[Source], selection: &Selection, target: &Address) -> Outcome {
    for source in sources {
        let facts = facts(&mut source.connect().await?).await?;
        let keys: u64 = facts.databases().iter().map(|(_, keys)| keys).sum();
        say(format_args!(
            "{}: {}, {}{}, {} of memory, to {target}",
            source.address(),
            facts.version(),
            if selection.is_partial() { "a part of " } else { "" },
            counted(keys, "key"),
            bytes(facts.number("used_memory")),
        ));
    }
    Ok(())
}
