//! Tests of the event log writer on a real disk.

use std::fs;

use super::*;

struct Noon;

impl Clock for Noon {
    fn unix_ms(&self) -> u64 {
        1_700_000_000_000
    }

    fn boot_time(&self) -> std::time::Duration {
        std::time::Duration::ZERO
    }
}

fn keeper(dir: &Path) -> Keeper {
    Keeper::new(dir.to_owned(), Rc::new(Noon))
}

fn found(directive: &str) -> Event {
    Event::config_changed(directive, "yes")
}

/// Returns the newest `count` events: the directive of a config change, or else the event's text.
fn read(keeper: &Keeper, count: usize) -> Vec<String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let query = Query { what: What::Events, since_ms: 0, count };
    let records = runtime.expect("a runtime").block_on(keeper.read(query));
    let event = |record: &Record| serde_json::from_str(&record.json).expect("an event");
    let directive = |record: &Record| match event(record) {
        Event::ConfigChanged { directive, .. } => directive,
        other => other.to_string(),
    };
    records.expect("it can be read").iter().map(directive).collect()
}

#[test]
fn events_outlive_the_process_also_those_from_before_it_was_opened() {
    let dir = tempfile::tempdir().expect("a directory");
    let first = keeper(dir.path());
    first.note(found("a"));
    assert!(fs::read_dir(dir.path()).expect("it is there").next().is_none(), "nothing is created before open");
    first.open();
    first.note(found("b"));
    assert_eq!(read(&first, 9), ["a", "b"]);
    first.note(found("c"));
    drop(first);
    let second = keeper(dir.path());
    second.open();
    assert_eq!(read(&second, 2), ["b", "c"]);
}

#[test]
fn what_there_is_no_room_for_is_counted() {
    let dir = tempfile::tempdir().expect("a directory");
    let keeper = keeper(dir.path());
    for _ in 0..WAITING_MAX + 7 {
        keeper.note(found("a"));
    }
    keeper.open();
    assert_eq!(read_when_there_is_room(&keeper), ["a", "a"]);
    keeper.note(found("b"));
    assert_eq!(read(&keeper, 3), ["a", "7 events were dropped", "b"]);
}

/// Reads once the full queue has drained.
fn read_when_there_is_room(keeper: &Keeper) -> Vec<String> {
    let nothing = Query { what: What::Events, since_ms: 0, count: 0 };
    loop {
        let (answer, answered) = oneshot::channel();
        if keeper.send(Message::Read(nothing, answer)) {
            // The reply implies that all earlier messages have been processed.
            answered.blocking_recv().expect("the thread lives");
            return read(keeper, 2);
        }
        std::thread::yield_now();
    }
}

#[test]
fn a_damaged_journal_is_set_aside_and_another_begun() {
    let dir = tempfile::tempdir().expect("a directory");
    for life in 1..3 {
        let keeper = keeper(dir.path());
        keeper.open();
        keeper.note(found("a"));
        assert_eq!(read(&keeper, 9), ["a"], "run {life}");
        drop(keeper);
        let file = dir.path().join(life.to_string()).join("conf");
        fs::write(file, "no configuration of a database").expect("it can be written");
    }
}

#[test]
fn samples_are_thinned_out_with_age() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut records = Records::open(dir.path()).expect("a new journal");
    let week_s = 7 * 24 * 3600;
    for at_s in (10..=2 * week_s).step_by(10) {
        let sample = Sample { keys: at_s, ..Sample::default() };
        records.take(at_s * 1000, sample).expect("it can be written");
    }
    let query = Query { what: What::Samples, since_ms: 0, count: usize::MAX };
    let all = records.look(query).expect("it can be read");
    let (first, last) = (all[0].id.at_ms / 1000, all[all.len() - 1].id.at_ms / 1000);
    assert_eq!((first, last), (week_s + 600, 2 * week_s));
    assert!(all.is_sorted_by_key(|record| record.id));
    // An hour of ten seconds, the rest of a day of minutes, the rest of a week of ten minutes.
    assert_eq!(all.len(), 360 + (1440 - 60) + (1008 - 144));
    let sample: Sample = serde_json::from_str(&all[0].json).expect("a sample");
    assert_eq!(sample.keys, week_s + 600 - 295, "the mean of ten minutes");
    let newest = records.look(Query { count: 2, ..query }).expect("it can be read");
    assert_eq!(newest, all[all.len() - 2..]);
}
