//! Changes of the colocation rules, concurrent with writes and snapshots.

use proptest::prelude::*;
use quoris_engine::keyspace::SearchCursor;
use quoris_engine::snapshot::Loader;
use quoris_engine::{Rng, Slot, WorkBudget};

use crate::support::reply::Reply;
use crate::support::session::Session;

fn run(session: &mut Session, line: &str) -> Reply {
    session.call(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>())
}

pub fn set_rules(session: &mut Session, record: &str) {
    let reply = session.call(&[b"quoris.colocation", record.as_bytes()]);
    assert!(!matches!(reply, Reply::Error(_)), "{reply:?}");
}

/// Runs one step of the relocation. Returns false if there is none.
fn relocate(session: &mut Session, keys_max: usize) -> bool {
    let end = session.engine.keyspace().relocation_step(keys_max);
    end.inspect(|end| drop(run(session, &format!("quoris.relocate {end}")))).is_some()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn changing_the_rules_does_not_change_the_data(seed: u64) {
        let (mut rng, [mut session, mut reference]) = (Rng::new(seed), [3, 3].map(Session::new));
        let mut snapshot: Option<(u128, Vec<u8>)> = None;
        for version in 1..1500 {
            let key = format!("{}{}", ["a:", "a:{t}", "b:", "c"][rng.below(4)], rng.below(60));
            let command = match rng.below(100) {
                0..3 if !session.engine.keyspace().placement().is_relocating() => {
                    let rules = ["rule 5 prefix a:\n", "rule 16000 prefix b\n", "rule 9 db 1\n"];
                    let rules: String = rules.into_iter().filter(|_| rng.below(2) == 0).collect();
                    set_rules(&mut session, &format!("version {version}\n{rules}"));
                    continue;
                }
                0..20 => {
                    relocate(&mut session, 1 + rng.below(40));
                    continue;
                }
                20..25 if snapshot.is_none() => {
                    snapshot = Some((session.engine.digest(), Vec::new()));
                    session.engine.begin_snapshot(false);
                    continue;
                }
                20..40 => {
                    if let Some((digest, body)) = &mut snapshot
                        && !session.engine.write_snapshot(body)
                    {
                        let mut loader = Loader::headerless();
                        loader.push(body).expect("the snapshot is valid");
                        prop_assert_eq!(loader.finish().expect("it is complete").digest(), *digest);
                        snapshot = None;
                    }
                    continue;
                }
                40 if snapshot.is_none() => {
                    session.restart();
                    continue;
                }
                41 if rng.below(3) == 0 => "FLUSHDB".to_owned(),
                42 => "SWAPDB 0 1".to_owned(),
                43..46 => format!("SETRANGE {key} 300000 x"),
                46..55 => format!("DEL {key}"),
                55..60 => format!("MOVE {key} 1"),
                _ => format!("APPEND {key} x"),
            };
            prop_assert_eq!(run(&mut session, &command), run(&mut reference, &command), "{}", command);
        }
        while relocate(&mut session, 100) {}
        prop_assert_eq!(session.engine.content_digest(), reference.engine.content_digest());
        let keyspace = session.engine.keyspace();
        for (db, slot) in (0..2).flat_map(|db| Slot::all().map(move |slot| (db, slot))) {
            for entry in keyspace.database(db).slot_entries(slot) {
                prop_assert_eq!(keyspace.colocation().slot_of(db, entry.key()), slot);
            }
        }
    }
}

#[test]
fn a_snapshot_completes_a_flushed_large_value_whose_prefix_has_been_colocated() {
    let mut session = Session::new(3);
    run(&mut session, "SETRANGE a:large 3000000 x");
    let (digest, mut body) = (session.engine.digest(), Vec::new());
    session.engine.begin_snapshot(false);
    while !session.engine.is_inside_record() {
        assert!(session.engine.write_snapshot(&mut body));
    }
    run(&mut session, "FLUSHDB");
    set_rules(&mut session, "version 1\nrule 5 prefix a:");
    while session.engine.write_snapshot(&mut body) {}
    let mut loader = Loader::headerless();
    loader.push(&body).expect("the snapshot is valid");
    assert_eq!(loader.finish().expect("it is complete").digest(), digest);
}

#[test]
fn the_search_finds_a_key_that_swapdb_moves_behind_its_cursor() {
    let mut session = Session::new(3);
    run(&mut session, "MSET other 1");
    session.db = 1;
    run(&mut session, "MSET a:{a} 1");
    let (scope, mut cursor) = ("prefix a:".parse().expect("a scope"), SearchCursor::default());
    let mut search = |session: &Session, units| {
        let (work, mut count) = (&mut WorkBudget::with_limit(units), 0);
        (
            session.engine.keyspace().search(&scope, &mut cursor, work, &mut |_, _, _| count += 1),
            count,
        )
    };
    assert_eq!(search(&session, 1100), (false, 0));
    run(&mut session, "SWAPDB 0 1");
    assert_eq!(search(&session, 100_000), (true, 1));
}

#[test]
fn a_step_of_the_search_visits_few_keys_with_long_names() {
    let mut session = Session::new(3);
    (0..200)
        .for_each(|n| _ = run(&mut session, &format!("SET a:{{b}}{n}{} 1", "x".repeat(20_000))));
    let (scope, cursor) = ("prefix a:".parse().expect("a scope"), &mut SearchCursor::default());
    let (work, mut count) = (&mut WorkBudget::with_limit(4000), 0);
    session.engine.keyspace().search(&scope, cursor, work, &mut |_, _, _| count += 1);
    assert!((1..100).contains(&count), "{count}");
}

#[test]
fn keys_are_stored_and_deleted_only_in_the_version_in_which_they_move() {
    let mut session = Session::new(3);
    run(&mut session, "SET a:1 old");
    let (values, deletions) = session.engine.export_keys(&[(0, b"a:1".to_vec())]);
    for (record, is_applied) in [
        ("version 1\npending db 0", false),
        ("version 2\nrule 5 db 0\npending db 0\nmoved 2", true),
        ("version 3\nrule 5 db 0\nmoved 2", false),
        ("version 5\npending db 0\nmoved 5", false),
    ] {
        set_rules(&mut session, record);
        for chunk in [&deletions, &values] {
            run(&mut session, "SET a:1 new");
            let before = run(&mut session, "GET a:1");
            session.call(&[b"quoris.move-keys", b"2", chunk]);
            assert_eq!(run(&mut session, "GET a:1") != before, is_applied, "{record}");
        }
    }
}
