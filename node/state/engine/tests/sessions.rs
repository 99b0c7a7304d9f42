//! The session table: what replicas record about forwarded requests.

use quoris_engine::sessions::{Executed, RequestId};
use quoris_engine::{Engine, Interests, Stamp, VERSION};
use quoris_resp::encode_command;

use crate::support::session::{START_MS, Session};

/// Applies an entry whose commands are separated by `;`.
fn apply(engine: &mut Engine, commands: &str) {
    let mut payload = Vec::new();
    for command in commands.split("; ") {
        let words: Vec<_> = command.split(' ').map(str::as_bytes).collect();
        encode_command(&mut payload, words.into_iter());
    }
    let stamp = Stamp { now_ms: START_MS, seed: 1, engine_version: VERSION };
    let mut entry = engine.begin_entry(stamp, Interests::default());
    entry.run_payload(&payload).expect("the payload is valid");
    entry.finish();
}

/// An engine with session 5 in epoch 1.
fn engine() -> Engine {
    let mut engine = Session::new(1).engine;
    apply(&mut engine, "quoris.session open 5 1 0");
    engine
}

fn executed(engine: &Engine) -> Vec<Executed> {
    engine.sessions().executed(5).cloned().collect()
}

fn record((client, number): (u64, u64), command_count: u64, replies: Option<&str>) -> Executed {
    Executed { id: RequestId { client, number }, command_count, replies: replies.map(Into::into) }
}

#[test]
fn request_is_recorded_across_the_commands_of_others() {
    let mut engine = engine();
    apply(
        &mut engine,
        "quoris.request 5 1 1 0; INCR a; GET a; quoris.request; INCR a; \
         quoris.request 5 2 7 1; LPOP none; quoris.request 5 1 1 0; LPOP a",
    );
    let replies =
        ":1\r\n$1\r\n1\r\n-WRONGTYPE Operation against a key holding the wrong kind of value\r\n";
    assert_eq!(
        executed(&engine),
        [record((1, 1), 3, Some(replies)), record((2, 7), 1, Some("_\r\n"))]
    );
    apply(&mut engine, "quoris.request 5 1 2 0; INCR a");
    assert_eq!(executed(&engine)[0], record((1, 2), 1, Some(":3\r\n")));
}

#[test]
fn blocking_command_counts_only_once_it_finds_data() {
    let mut engine = engine();
    apply(&mut engine, "quoris.request 5 1 1 2; BLPOP list 0");
    assert_eq!(executed(&engine), []);
    apply(
        &mut engine,
        "quoris.request 5 2 1 0; MULTI; BLPOP list 0; EXEC; quoris.request; RPUSH list a; quoris.request 5 1 1 2; BLPOP list 0",
    );
    let served = record((1, 1), 1, Some("*2\r\n$4\r\nlist\r\n$1\r\na\r\n"));
    assert_eq!(executed(&engine), [served, record((2, 1), 1, Some("*-1\r\n"))]);
}

#[test]
fn changes_apply_only_to_the_epoch_or_request_that_they_name() {
    // The change, and afterwards the session's epoch and the clients with a record.
    let table: [(&str, Option<u64>, &[u64]); 9] = [
        ("open 5 3 1 1 4 2 9", Some(3), &[1]),
        ("open 5 1 0", Some(1), &[1, 2]),
        ("open 5 3 2", Some(1), &[1, 2]),
        ("open 6 3 2", Some(1), &[1, 2]),
        ("release 5 1 3", Some(1), &[1, 2]),
        ("release 5 1 4", Some(1), &[2]),
        ("release 5 2 100", Some(1), &[1]),
        ("expire 5 0", Some(1), &[1, 2]),
        ("expire 5 1", None, &[]),
    ];
    for (change, epoch, clients) in table {
        let mut engine = engine();
        apply(&mut engine, "quoris.request 5 1 4 0; INCR a; quoris.request 5 2 4 0; INCR a");
        apply(&mut engine, &format!("quoris.session {change}"));
        let epochs: Vec<_> = engine.sessions().epochs().collect();
        assert_eq!(epochs, Vec::from_iter(epoch.map(|epoch| (5, epoch))), "{change}");
        assert!(executed(&engine).iter().map(|it| &it.id.client).eq(clients), "{change}");
    }
}

#[test]
fn stored_replies_are_bounded_but_commands_are_still_counted() {
    let mut engine = engine();
    apply(&mut engine, "SETRANGE large 5000000 x");
    for client in 1..=20 {
        apply(&mut engine, &format!("quoris.request 5 {client} 1 0; GET large; INCR a"));
    }
    apply(&mut engine, "quoris.request 5 21 1 0; INCR a");
    let records = executed(&engine);
    let stored: Vec<_> =
        records.iter().filter(|it| it.replies.is_some()).map(|it| it.id.client).collect();
    assert_eq!(stored, (1..=13).chain([21]).collect::<Vec<_>>());
    assert!(records[..20].iter().all(|it| it.command_count == 2));
    apply(
        &mut engine,
        "quoris.session open 5 2 1; quoris.request 5 1 2 0; GET large; GET large; INCR a",
    );
    assert_eq!(executed(&engine), [record((1, 2), 3, None)]);
    assert_eq!(engine.sessions().stored_bytes(), 0);
}

#[test]
fn snapshot_keeps_the_table_and_digest_ignores_the_replies() {
    let with_record = |arguments: &str| {
        let mut engine = engine();
        apply(&mut engine, &format!("quoris.session record 5 1 {arguments}"));
        engine
    };
    for mut engine in [with_record("1 2 replies"), with_record("1 2")] {
        let restored = Engine::restore(&engine.snapshot()).expect("the snapshot is valid");
        assert_eq!(executed(&restored), executed(&engine));
        assert_eq!(restored.digest(), with_record("1 2 others").digest());
        assert_ne!(restored.digest(), with_record("1 3").digest());
        assert_ne!(restored.digest(), with_record("2 2").digest());
    }
}
