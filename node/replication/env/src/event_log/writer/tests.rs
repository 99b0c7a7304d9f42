//! Tests of the event log writer on a real disk.

use std::fs;

use super::*;

struct FixedClock;

impl Clock for FixedClock {
    fn unix_ms(&self) -> u64 {
        1_700_000_000_000
    }

    fn boot_time(&self) -> std::time::Duration {
        std::time::Duration::ZERO
    }
}

fn new_writer(dir: &Path) -> EventLogWriter {
    EventLogWriter::new(dir.to_owned(), Rc::new(FixedClock))
}

fn config_event(directive: &str) -> Event {
    Event::config_changed(directive, "yes")
}

/// Returns the newest `count` events: the directive of a config change, or else the event's text.
fn read_events(writer: &EventLogWriter, count: usize) -> Vec<String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let query = Query { kind: QueryKind::Events, since_ms: 0, count };
    let records = runtime.expect("failed to create a runtime").block_on(writer.read(query));
    let event =
        |record: &Record| serde_json::from_str(&record.json).expect("the record is an event");
    let directive = |record: &Record| match event(record) {
        Event::ConfigChanged { directive, .. } => directive,
        other => other.to_string(),
    };
    records.expect("the event log is readable").iter().map(directive).collect()
}

#[test]
fn events_persist_including_those_recorded_before_open() {
    let dir = tempfile::tempdir().expect("failed to create a temporary directory");
    let first = new_writer(dir.path());
    first.record(config_event("a"));
    assert!(
        fs::read_dir(dir.path()).expect("the directory exists").next().is_none(),
        "nothing is created before open"
    );
    first.open();
    first.record(config_event("b"));
    assert_eq!(read_events(&first, 9), ["a", "b"]);
    first.record(config_event("c"));
    drop(first);
    let second = new_writer(dir.path());
    second.open();
    assert_eq!(read_events(&second, 2), ["b", "c"]);
}

#[test]
fn dropped_events_are_counted() {
    let dir = tempfile::tempdir().expect("failed to create a temporary directory");
    let writer = new_writer(dir.path());
    for _ in 0..QUEUE_CAPACITY + 7 {
        writer.record(config_event("a"));
    }
    writer.open();
    assert_eq!(read_after_drain(&writer), ["a", "a"]);
    writer.record(config_event("b"));
    assert_eq!(read_events(&writer, 3), ["a", "7 events were dropped", "b"]);
}

/// Reads once the full queue has drained.
fn read_after_drain(writer: &EventLogWriter) -> Vec<String> {
    let empty_query = Query { kind: QueryKind::Events, since_ms: 0, count: 0 };
    loop {
        let (response_tx, response_rx) = oneshot::channel();
        if writer.send(Message::Read(empty_query, response_tx)) {
            // The reply implies that all earlier messages have been processed.
            response_rx.blocking_recv().expect("the writer thread is running");
            return read_events(writer, 2);
        }
        std::thread::yield_now();
    }
}

#[test]
fn corrupt_database_is_replaced() {
    let dir = tempfile::tempdir().expect("failed to create a temporary directory");
    for run in 1..3 {
        let writer = new_writer(dir.path());
        writer.open();
        writer.record(config_event("a"));
        assert_eq!(read_events(&writer, 9), ["a"], "run {run}");
        drop(writer);
        let file = dir.path().join(run.to_string()).join("conf");
        fs::write(file, "no configuration of a database").expect("the file is writable");
    }
}

#[test]
fn old_samples_are_downsampled() {
    let dir = tempfile::tempdir().expect("failed to create a temporary directory");
    let mut database = Database::open(dir.path()).expect("a new database opens");
    let week_s = 7 * 24 * 3600;
    for at_s in (10..=2 * week_s).step_by(10) {
        let sample = Sample { keys: at_s, ..Sample::default() };
        database.add_sample(at_s * 1000, sample).expect("the sample is stored");
    }
    let query = Query { kind: QueryKind::Samples, since_ms: 0, count: usize::MAX };
    let all = database.query(query).expect("the query succeeds");
    let (first, last) = (all[0].id.at_ms / 1000, all[all.len() - 1].id.at_ms / 1000);
    assert_eq!((first, last), (week_s + 600, 2 * week_s));
    assert!(all.is_sorted_by_key(|record| record.id));
    // An hour of ten seconds, the rest of a day of minutes, the rest of a week of ten minutes.
    assert_eq!(all.len(), 360 + (1440 - 60) + (1008 - 144));
    let sample: Sample = serde_json::from_str(&all[0].json).expect("the record is a sample");
    assert_eq!(sample.keys, week_s + 600 - 295, "the mean of ten minutes");
    let newest = database.query(Query { count: 2, ..query }).expect("the query succeeds");
    assert_eq!(newest, all[all.len() - 2..]);
}
