//! All fields of a document draw on one meter, and the work of a query on it can be interrupted.

use quoris_search::{Context, Kind, Request};
use quoris_types::SlotSet;

use crate::store::{Store, words};

fn definition(key_type: &str, count: usize, identifier: &str, kind: &str) -> Vec<Vec<u8>> {
    let fields = (0..count).flat_map(|number| {
        [identifier, "AS", &format!("f{number}"), kind].map(|word| word.as_bytes().to_vec())
    });
    words(&format!("i ON {key_type} SCHEMA")).into_iter().chain(fields).collect()
}

/// Returns the numbers of indexed and of failed documents.
fn counts(definition: &[Vec<u8>], write: &str) -> (usize, usize) {
    let mut store = Store::new(definition);
    store.write(&words(write));
    (store.index.document_count(), store.failure_count())
}

#[test]
fn patterns_of_all_fields_count_together() {
    let path = r#"$[?(@=~"(?i)[\s\S]")]"#;
    for (count, expected) in [(1, (1, 0)), (60, (0, 1))] {
        let definition = definition("JSON", count, path, "TAG");
        assert_eq!(counts(&definition, r#"JSON.SET k $ '["x"]'"#), expected, "{count}");
    }
}

#[test]
fn value_that_many_fields_share_is_input_once() {
    let write = format!("HSET k t {}", "x".repeat(20_000));
    for (count, expected) in [(10, (1, 0)), (1000, (0, 1))] {
        assert_eq!(counts(&definition("HASH", count, "t", "TAG"), &write), expected, "{count}");
    }
}

#[test]
fn everyday_pattern_leaves_out_no_document() {
    let users = vec![r#""user_1""#; 3000].join(",");
    let definition = definition("JSON", 1, r#"$[?(@=~"^\w{3,64}$")]"#, "TAG");
    assert_eq!(counts(&definition, &format!("JSON.SET k $ '[{users}]'")), (1, 0));
}

#[test]
fn proximity_in_one_document_can_be_interrupted() {
    let mut store = Store::new(&definition("HASH", 1, "t", "TEXT"));
    store.write(&words(&format!("HSET k t 'first{}'", " gap common".repeat(100))));
    // Each of the 20,000 hits is compared with the positions of 200 terms.
    let query = format!("i '{}first' SLOP 0 SCORER DOCSCORE", "common ".repeat(200));
    let request = Request::parse(store.index.definition(), Kind::Search, &words(&query)).unwrap();
    let mut checkpoint_count = 0;
    let context = Context {
        slots: &SlotSet::all(),
        statistics: None,
        may_group: false,
        checkpoint: &mut |_| {
            checkpoint_count += 1;
            Ok(())
        },
        max_result_bytes: 1 << 20,
    };
    store.index.execute(&request, context).unwrap();
    assert!(checkpoint_count > 200, "{checkpoint_count}");
}
