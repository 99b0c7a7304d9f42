//! `SADDEX`: adds members together with their TTL, with the semantics of Redis 8.12.

use quoris_resp::Writer;

use super::{MEMBERS, limits};
use crate::command::context::{Expiry, WriteCx};
use crate::command::effects::EventClass;
use crate::command::propagation::rewrite;
use crate::command::spec::{Flags, Group, KeyAccess, Spec, key, one_of, token};
use crate::command::{Args, Command, Propagation, Run};
use crate::commands::element_expiry_options::{ONE_EXPIRY_OR_KEEPTTL, OptionSyntax, Options};
use crate::commands::expiry_options::EXPIRATION_OR_KEEPTTL;
use crate::error::{CommandError, Result};
use crate::types::{Element, Set};

pub(super) const COMMANDS: &[Command] = &[SADDEX];

/// `SADDEX key [MNX | MXX] [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT
/// unix-time-milliseconds | KEEPTTL] MEMBERS nummembers member [member …]`
const SADDEX: Command = Command {
    spec: Spec::new(
        "saddex",
        Group::Set,
        "8.12.0",
        "Adds members and sets their TTL, optionally only if all or none of them exist.",
    )
    .args(&[
        key("key").access(KeyAccess::MODIFY),
        one_of("condition", &[token("mnx", "MNX"), token("mxx", "MXX")]).optional(),
        EXPIRATION_OR_KEEPTTL,
        MEMBERS,
    ])
    .complexity("O(N) where N is the number of members being added.")
    .flags(Flags::DENYOOM.or(Flags::FAST)),
    run: Run::Write(Propagation::Rewritten(rewrite::saddex), saddex),
};

const SADDEX_SYNTAX: OptionSyntax = OptionSyntax {
    command: "saddex",
    keyword: "members",
    args_per_element: 1,
    existence_options: Some((
        ["mxx", "mnx"],
        CommandError::fixed("ERR Only one of MXX or MNX arguments can be specified"),
    )),
    no_time_option: ("keepttl", Expiry::Keep, ONE_EXPIRY_OR_KEEPTTL),
    repeated_keyword: CommandError::fixed("ERR MEMBERS keyword specified multiple times"),
    bad_count: CommandError::fixed("ERR invalid number of members"),
};

fn saddex(cx: &mut WriteCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result {
    let (limits, hash_seed, now_ms) = (limits(cx), cx.hasher().seed(), cx.now_ms());
    let options = Options::parse(cx, &args, &SADDEX_SYNTAX)?;
    let (key, members) = (cx.key(&args, 1), args.range(options.part_args));
    let set = cx.get_mut_for_elements::<Set>(&key, members.clone())?;
    let exists = |member| set.as_ref().is_some_and(|set| set.contains(member));
    if options
        .must_exist
        .is_some_and(|must_exist| members.clone().any(|member| exists(member) != must_exist))
    {
        reply.integer(0);
        return Ok(());
    }
    let expire_at_ms = match options.expiry {
        Some(Expiry::At(at_ms)) if at_ms <= now_ms => {
            // An expiration time in the past removes the members instead of adding them.
            let removed = set.is_some_and(|set| remove_members(set, members));
            if removed {
                cx.record_change(&key, EventClass::Set, "srem");
                cx.remove_if_empty::<Set>(&key);
            }
            reply.integer(i64::from(removed));
            return Ok(());
        }
        Some(Expiry::At(at_ms)) => Some(at_ms),
        _ => None,
    };
    let keep_ttl = options.expiry == Some(Expiry::Keep);
    let set = cx.get_or_new::<Set>(&key)?;
    let (mut added, mut ttl_changed) = (false, false);
    for member in members {
        added |= set.insert(Element::from_bytes(member), &limits);
        if !keep_ttl && (expire_at_ms.is_some() || set.at(now_ms).has_ttl(member)) {
            set.set_expire_time(member, expire_at_ms, hash_seed);
            ttl_changed = true;
        }
    }
    let event = if expire_at_ms.is_some() { "sexpire" } else { "spersist" };
    if added {
        cx.record_change(&key, EventClass::Set, "sadd");
        if ttl_changed {
            cx.notify(EventClass::Set, event, &key);
        }
    } else if ttl_changed {
        cx.record_change(&key, EventClass::Set, event);
    }
    cx.track_element_expiry(&key);
    reply.integer(i64::from(added || ttl_changed));
    Ok(())
}

/// Removes members and returns whether any existed.
fn remove_members<'a>(set: &mut Set, members: impl Iterator<Item = &'a [u8]>) -> bool {
    members.filter(|member| set.remove(member)).count() > 0
}
