//! Counts the bytes that requests allocate; see [`crate::support::cost`].

use std::collections::BTreeSet;

use quoris_engine::spec::{Flags, Group, KeyAccess};
use quoris_engine::{Engine, ExpiryCursor, Rng, Run, WorkBudget};

use crate::support::allocator::measure;
use crate::support::cost::{FILL, Form, KEYS, RESET, SCRIPT, SIZES, cases};
use crate::support::generate::commands;
use crate::support::reply::Reply;
use crate::support::session::Session;

/// The allocation limit of any request. A copy of 100,000 elements takes several times as much.
const OVERHEAD_BYTES: usize = 256 << 10;

fn call(session: &mut Session, args: &[&str]) -> Reply {
    session.call(&args.iter().map(|arg| arg.as_bytes()).collect::<Vec<_>>())
}

#[track_caller]
fn call_ok(session: &mut Session, args: &[&str]) {
    let reply = call(session, args);
    assert!(!matches!(reply, Reply::Error(_)), "{reply:?}");
}

/// The memory that producing a reply may take, including its copies in Lua and in this test.
fn reply_allowance(reply: &Reply) -> usize {
    512 + match reply {
        Reply::Bulk(bytes) => 8 * bytes.len(),
        Reply::Array(items) | Reply::Set(items) => items.iter().map(reply_allowance).sum(),
        _ => 0,
    }
}

#[test]
fn allocations_do_not_grow_with_the_size_of_a_key() {
    let mut violations = Vec::new();
    for size in SIZES {
        let (mut session, mut rng) = (Session::new(1), Rng::new(1));
        call_ok(&mut session, &["EVAL", FILL, "0", &size.to_string()]);
        call_ok(&mut session, &["EVAL", SCRIPT, "0", "PING"]);
        for form in [Form::Alone, Form::Script] {
            let (cases, mut error_count) = (cases(&session.engine, &mut rng), 0);
            for case in cases.iter().filter(|case| !case.may_allocate_by_key_size()) {
                let (key, length) = KEYS.into_iter().find(|it| it.0 == case.key).unwrap_or(KEYS[0]);
                call_ok(&mut session, &["EVAL", RESET, "0", key, length]);
                let prefix = if form == Form::Script { &["EVAL", SCRIPT, "0"][..] } else { &[] };
                let args = prefix.iter().copied().chain(case.args.iter().map(String::as_str));
                let args: Vec<_> = args.collect();
                let (reply, allocated) = measure(|| call(&mut session, &args));
                error_count += usize::from(matches!(reply, Reply::Error(_)));
                if allocated.peak > OVERHEAD_BYTES + reply_allowance(&reply) {
                    violations.push(format!("{size} {form:?} {:?}: {}", case.args, allocated.peak));
                }
            }
            assert!(error_count < cases.len() / 3, "{error_count} requests are invalid");
        }
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

#[test]
fn pops_moves_and_blocking_writes_declare_polling() {
    for (_, command) in commands(&Session::new(1).engine) {
        let spec = &command.spec;
        let takes_elements = matches!(spec.group, Group::List | Group::Set | Group::SortedSet)
            && spec.key_specs[0].is_some_and(|keys| keys.access == KeyAccess::READ_DELETE);
        let polls = matches!(command.run, Run::Write(..))
            && (takes_elements || spec.flags.has(Flags::BLOCKING));
        assert_eq!(spec.polling.is_some(), polls, "{}", spec.name);
    }
}

fn session_with_databases(count: u16) -> Session {
    let mut session = Session::new(1);
    call_ok(&mut session, &["quoris.setting", "databases", &count.to_string()]);
    session
}

#[test]
fn small_database_takes_little_memory() {
    let mut session = session_with_databases(500);
    let ((), allocated) = measure(|| {
        for db in 1..500 {
            session.db = db;
            call_ok(&mut session, &["SET", "session", "1", "EX", "3600"]);
        }
    });
    assert!(allocated.peak < 1 << 20, "{} bytes", allocated.peak);
}

#[test]
fn recurring_work_skips_unused_databases() {
    let mut session = session_with_databases(60_000);
    call_ok(&mut session, &["SET", "key", "1"]);
    call_ok(&mut session, &["COPY", "key", "key", "DB", "2"]);
    let (_, allocated) = measure(|| session.engine.digest());
    assert!(allocated.peak < OVERHEAD_BYTES, "{} bytes", allocated.peak);
    call_ok(&mut session, &["FLUSHALL"]);
    assert_eq!(session.engine.keyspace().used_database_count(), 3);
}

/// Database 0 has arrays over all slots. Another one gets them as it grows, and drops them again.
#[test]
fn growing_and_shrinking_database_behaves_like_database_0() {
    let mut session = Session::new(1);
    let on_both = |session: &mut Session, args: &[&str]| {
        let [first, second] = [0, 1].map(|db| {
            (session.db, session.seed) = (db, 1);
            call(session, args)
        });
        assert_eq!(first, second, "{args:?}");
    };
    for len in [10, 1500, 100, 30, 1500, 0] {
        for n in 0..1500 {
            let (key, ttl) = (format!("key:{n}"), (1000 + n % 2 * 1_000_000).to_string());
            let set = ["SET", &key, "1", "PX", &ttl];
            let del = ["DEL", &key];
            on_both(&mut session, if n < len { &set[..] } else { &del });
        }
        for args in [&["KEYS", "*"][..], &["SCAN", "5000", "COUNT", "7"], &["RANDOMKEY"]] {
            on_both(&mut session, args);
        }
        let restored = Engine::restore(&session.engine.snapshot()).expect("the snapshot loads");
        assert_eq!(restored.keyspace().database(1).len(), len);
        let (cursor, work) = (&mut ExpiryCursor::default(), &mut WorkBudget::with_limit(1 << 30));
        let expired = session.engine.find_expired(session.now_ms + 1000, 1 << 30, cursor, work);
        assert_eq!(expired.keys.into_iter().collect::<BTreeSet<_>>().len(), len);
    }
}
