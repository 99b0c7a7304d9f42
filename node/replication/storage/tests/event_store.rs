//! Tests of the event store: ordering, retention and recovery from corruption.

use std::fs;
use std::path::Path;

use quoris_storage::event_store::{RecordId, Series};
use quoris_storage::{EventStore, EventStoreError, run_isolated};

fn newest_as_strings(series: &Series, since_ms: u64, count: usize) -> Vec<String> {
    let records = series.newest(since_ms, count).unwrap();
    records.into_iter().map(|(_, record)| String::from_utf8(record).unwrap()).collect()
}

#[test]
fn records_are_returned_in_time_order() {
    let dir = tempfile::tempdir().unwrap();
    let store = EventStore::open(dir.path()).unwrap();
    let mut events = store.series("events", 5).unwrap();
    let mut others = store.series("others", 5).unwrap();
    others.push(1, b"of another series").unwrap();
    assert_eq!(events.push(20, b"b").unwrap(), RecordId { at_ms: 20, number: 0 });
    assert_eq!(events.push(20, b"c").unwrap(), RecordId { at_ms: 20, number: 1 });
    // The clock was set back.
    events.push(10, b"a").unwrap();
    events.push(300, b"d").unwrap();
    assert_eq!(newest_as_strings(&events, 0, 99), ["a", "b", "c", "d"]);
    assert_eq!(newest_as_strings(&events, 20, 99), ["b", "c", "d"]);
    assert_eq!(newest_as_strings(&events, 0, 2), ["c", "d"]);
    assert_eq!(newest_as_strings(&events, 301, 2), [""; 0]);
    for at_ms in 400..403 {
        events.push(at_ms, b"e").unwrap();
    }
    assert_eq!(newest_as_strings(&events, 0, 99), ["c", "d", "e", "e", "e"]);
    drop((events, others, store));

    let store = EventStore::open(dir.path()).unwrap();
    let mut events = store.series("events", 4).unwrap();
    assert_eq!(newest_as_strings(&events, 0, 99), ["c", "d", "e", "e", "e"]);
    events.push(500, b"f").unwrap();
    assert_eq!(newest_as_strings(&events, 0, 99), ["e", "e", "e", "f"]);
}

fn database_path(dir: &Path, number: u64) -> std::path::PathBuf {
    dir.join(number.to_string()).join("db")
}

/// Opens the store as the node does, quarantining an unreadable database.
fn open(dir: &Path) -> EventStore {
    let path = dir.to_owned();
    match run_isolated("events", move || EventStore::open(&path)) {
        Ok(Ok(store)) => store,
        Ok(Err(EventStoreError::Database { .. })) | Err(_) => {
            EventStore::quarantine(dir).unwrap();
            EventStore::open(dir).unwrap()
        }
        Ok(Err(error)) => panic!("{error}"),
    }
}

#[test]
fn corrupt_database_is_quarantined_and_only_the_last_is_kept() {
    let dir = tempfile::tempdir().unwrap();
    for run in 1..4 {
        let store = open(dir.path());
        let mut events = store.series("events", 10_000).unwrap();
        assert_eq!(
            events.newest(0, 1).unwrap().len(),
            0,
            "run {run} starts with an empty database"
        );
        for at_ms in 0..3000 {
            events.push(at_ms, &[b'x'; 300]).unwrap();
        }
        drop((events, store));
        // sled records the file length only at the second opening, and then panics on a shorter
        // file.
        drop(EventStore::open(dir.path()).unwrap());
        let file = fs::File::options().write(true).open(database_path(dir.path(), run)).unwrap();
        // Waits for sled's background threads.
        file.lock().unwrap();
        file.set_len(file.metadata().unwrap().len() / 3).unwrap();
    }
    drop(open(dir.path()));
    let exists = |number| database_path(dir.path(), number).exists();
    assert_eq!([1, 2, 3, 4].map(exists), [false, false, true, true]);
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the thread stands for those of sled")]
fn opening_waits_for_the_previous_instance_to_release_the_file() {
    let dir = tempfile::tempdir().unwrap();
    let previous = EventStore::open(dir.path()).unwrap();
    std::thread::spawn(move || {
        std::thread::sleep(std::time::Duration::from_millis(200));
        drop(previous);
    });
    EventStore::open(dir.path()).unwrap();
}

#[test]
fn isolated_work_returns_its_result_or_its_panic() {
    assert_eq!(run_isolated("fine", || 7).unwrap(), 7);
    let error = run_isolated("not fine", || -> u32 { panic!("on purpose") }).unwrap_err();
    assert!(error.to_string().contains("panicked"), "{error}");
}
