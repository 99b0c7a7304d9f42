//! The replication stream that is sent to Redis replicas grows in proportion to a change, not to
//! the size of the changed collection, so that propagation cannot stall the node.
//! `quoris.replication-stream` enables the stream.

use quoris_engine::spec::{KeyAccess, KeySpec};
use quoris_engine::{Command, Engine, Propagation, Rng, Run};

use crate::support::generate::{commands, request};
use crate::support::session::Session;

/// Number of elements per collection.
const ELEMENTS: usize = 600;
/// Number of requests per command.
const REQUESTS: usize = 12;
/// Bytes that any command may propagate, in addition to a multiple of its request and reply size.
const OVERHEAD_BYTES: usize = 4096;

/// Whether a command may propagate a whole collection, because it stores one.
fn stores_whole_value(command: &Command) -> bool {
    let overwrites = |keys: &KeySpec| keys.access == KeyAccess::OVERWRITE;
    matches!(command.run, Run::Write(Propagation::Values, _))
        && command.spec.key_specs.iter().flatten().any(overwrites)
}

/// Runs a command that must succeed, and returns how many bytes it added to the replication stream.
fn run_and_measure(session: &mut Session, line: &str) -> usize {
    let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    let reply = session.call(&args).render();
    assert!(!reply.starts_with("(error)"), "{line}: {reply}");
    std::mem::take(&mut session.propagated).len()
}

/// Returns a session with a large collection of each type at the keys that generated requests use.
fn populated_session() -> Session {
    let mut session = Session::new(7);
    for n in 0..ELEMENTS {
        for line in [
            format!("RPUSH a element-of-a-list-{n}"),
            format!("HSET b field-of-a-hash-{n} {n}"),
            format!("SADD c member-of-a-set-{n}"),
            format!("ZADD {{t}}d {n} member-of-a-sorted-set-{n}"),
            format!("XADD {{t}}e 1-{} field value-in-a-stream-{n}", n + 1),
            format!("SETBIT f {} 1", n * 100),
            format!("HSET g field-that-expires-{n} {n}"),
        ] {
            run_and_measure(&mut session, &line);
        }
    }
    for line in [
        "XGROUP CREATE {t}e g 0",
        "XGROUP CREATE {t}e h 0",
        "XREADGROUP GROUP g x COUNT 500 STREAMS {t}e >",
        "XREADGROUP GROUP h x COUNT 500 STREAMS {t}e >",
        "HPEXPIRE g 1000 FIELDS 1 field-that-expires-0",
        "quoris.replication-stream f",
    ] {
        run_and_measure(&mut session, line);
    }
    session
}

/// Redis could select other members if the scores differ.
#[test]
fn lexicographic_removal_is_propagated_by_rank() {
    let mut session = Session::new(7);
    for line in ["quoris.replication-stream f", "ZADD z 0 z 1.5 2"] {
        run_and_measure(&mut session, line);
    }
    session.run_line("ZREMRANGEBYLEX z [x +", false);
    let expected = "*4\r\n$15\r\nZREMRANGEBYRANK\r\n$1\r\nz\r\n$1\r\n0\r\n$1\r\n1\r\n";
    assert_eq!(String::from_utf8_lossy(&session.propagated), expected);
}

#[test]
fn propagation_is_proportional_to_the_change() {
    let snapshot = populated_session().engine.snapshot();
    let mut session = populated_session();
    let mut rng = Rng::new(1);
    for (container, command) in commands(&session.engine) {
        // Trimming removes any number of entries one by one, and has its own test.
        let trims = matches!(command.spec.name, "xadd" | "xtrim");
        if !matches!(command.run, Run::Write(..)) || stores_whole_value(command) || trims {
            continue;
        }
        for _ in 0..REQUESTS {
            let args = request(command, container, &mut rng);
            let bytes: Vec<&[u8]> = args.iter().map(String::as_bytes).collect();
            let reply = session.call(&bytes).render();
            let propagated = std::mem::take(&mut session.propagated);
            let allowed = OVERHEAD_BYTES + 4 * (args.concat().len() + reply.len());
            assert!(propagated.len() <= allowed, "{args:?} propagates {} bytes", propagated.len());
            if !propagated.is_empty() {
                session.engine = Engine::restore(&snapshot).expect("the snapshot should load");
            }
        }
    }
}

#[test]
fn expiry_and_trimming_propagate_only_removed_elements() {
    let mut session = populated_session();
    session.now_ms += 2000;
    for line in [
        "quoris.expire g",
        "XADD {t}e MAXLEN 599 DELREF 2-1 field value",
        "XTRIM {t}e MAXLEN 590 DELREF",
        "XACK {t}e g 1-20 1-21",
        "XACK {t}e h 1-20 1-21",
        "XADD {t}e MAXLEN 1 ACKED 2-2 field value",
        "XTRIM {t}e MAXLEN 1 ACKED",
        "MOVE {t}e 1",
        "COPY a {t}e",
        "RENAME b c",
    ] {
        let propagated = run_and_measure(&mut session, line);
        assert!(propagated < 1000, "{line} propagates {propagated} bytes");
    }
}

#[test]
fn propagation_reads_options_as_the_handler_does() {
    let mut session = Session::new(7);
    for line in
        ["quoris.replication-stream f", "XADD s 1 f v", "XADD s 2 f v", "XGROUP CREATE s ids 0"]
    {
        run_and_measure(&mut session, line);
    }
    for (line, expected) in [
        ("COPY s t DB 1 DB 2", "COPY s t DB 2"),
        ("XREADGROUP GROUP ids a GROUP ids b STREAMS s >", "CREATECONSUMER s ids b"),
        ("XACKDEL s ids IDS 1 1-0", "XDEL s 1-0"),
        ("XDELEX s IDS 1 9-0 IDS 1 2-0", "XDEL s 2-0"),
    ] {
        session.run_line(line, false);
        let stream = String::from_utf8(std::mem::take(&mut session.propagated)).unwrap();
        let words: Vec<_> = stream.lines().filter(|line| !line.starts_with(['*', '$'])).collect();
        assert!(words.join(" ").contains(expected), "{line} propagates {words:?}");
    }
}
