//! Tests of the error rate, of growth and of chunks.

use alloc::format;
use alloc::string::String;

use super::*;

fn new_filter(capacity: u64, error_rate: f64, expansion: u32) -> BloomFilter {
    let scaling = Scaling { is_enabled: expansion > 0, expansion };
    BloomFilter::new(scaling, scaling.first_shape(capacity, error_rate).unwrap())
}

fn items(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|number| format!("{prefix}{number}")).collect()
}

fn add_all(filter: &mut BloomFilter, items: &[String]) {
    for item in items {
        filter.add(item.as_bytes()).unwrap();
    }
}

/// A full filter that does not scale has exactly its error rate in theory, so the count may exceed
/// it by three standard deviations.
#[test]
fn false_positives_stay_within_the_error_rate() {
    let (present, absent) = (items("present", 50_000), items("absent", 200_000));
    for (capacity, error_rate, expansion) in
        [(1000, 0.01, 2), (5000, 0.001, 1), (1000, 0.1, 8), (50_000, 0.01, 0), (50_000, 0.001, 0)]
    {
        let mut filter = new_filter(capacity, error_rate, expansion);
        add_all(&mut filter, &present);
        assert!(present.iter().all(|item| filter.contains(item.as_bytes())));
        let count = absent.iter().filter(|item| filter.contains(item.as_bytes())).count();
        let expected = error_rate * absent.len() as f64;
        let bound = expected + 3.0 * libm::sqrt(expected);
        assert!(count as f64 <= bound, "{count} false positives at {error_rate}, {expansion}");
    }
}

#[test]
fn growth_is_known_in_advance() {
    let mut filter = new_filter(10, 1e-9, 3);
    for count in [10, 10, 11, 40, 41, 2000] {
        let (items, before) = (items("item", count), filter.byte_len());
        let growth = filter.growth_bytes(items.iter().map(String::as_bytes));
        add_all(&mut filter, &items);
        assert_eq!(filter.byte_len(), before + growth, "{count} items");
    }
    assert_eq!(filter.layers.len(), 6);
}

#[test]
fn filter_is_full_when_its_error_rate_underflows() {
    let mut filter = new_filter(1, 1e-320, 1);
    let error = items("item", 100).iter().find_map(|item| filter.add(item.as_bytes()).err());
    assert_eq!(error, Some(Full::Limit));
}

#[test]
fn chunks_reproduce_a_filter_and_do_not_change_its_clone() {
    let (mut filter, present) = (new_filter(20_000, 0.01, 2), items("item", 30_000));
    add_all(&mut filter, &present);
    let (mut cursor, header) = filter.next_chunk(0, 0).unwrap();
    let mut copy = Header::parse(&header).unwrap().allocate();
    let blank = copy.clone();
    while let Some((next, chunk)) = filter.next_chunk(cursor, 10_000) {
        // Redis divides a layer at other offsets.
        let (head, tail) = chunk.split_at(chunk.len() / 2 + 1);
        copy.write_chunk(next - tail.len() as u64, head).unwrap();
        copy.write_chunk(next, tail).unwrap();
        cursor = next;
    }
    assert_eq!((cursor, copy.header()), (filter.byte_len() as u64 + 1, header));
    assert!(present.iter().all(|item| copy.contains(item.as_bytes())));
    assert!(!present.iter().any(|item| blank.contains(item.as_bytes())));
}

#[test]
fn header_with_a_changed_bit_is_rejected_or_usable() {
    let mut filter = new_filter(2, 0.01, 2);
    add_all(&mut filter, &items("item", 5));
    for bit in 0..8 * filter.header().len() {
        let mut bytes = filter.header();
        assert!(Header::parse(&bytes[..bit / 8]).is_none());
        bytes[bit / 8] ^= 1 << (bit % 8);
        let Some(header) = Header::parse(&bytes) else { continue };
        let mut changed = header.allocate();
        assert_eq!(changed.header(), bytes);
        assert_eq!(changed.add(b"other"), Ok(true));
    }
}
