//! Compares dictionaries with a plain model, and counts the work of a search.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use super::*;
use crate::meter::Meter;
use crate::rng::Rng;

/// The weight and the payload of each text.
type Model = BTreeMap<Vec<u8>, (f32, Vec<u8>)>;

/// Several letters share their first bytes.
const LETTERS: [&[u8]; 10] = [
    b"a",
    b"b",
    b"c",
    b"A",
    b"\0",
    b"\xff",
    "é".as_bytes(),
    "É".as_bytes(),
    "è".as_bytes(),
    "茶".as_bytes(),
];

fn word(rng: &mut Rng, letters: &[&[u8]], len: usize) -> Vec<u8> {
    (0..len).flat_map(|_| letters[rng.below(letters.len())]).copied().collect()
}

fn lower_case(text: &[u8]) -> Vec<char> {
    String::from_utf8_lossy(text).to_lowercase().chars().collect()
}

/// The least Levenshtein distance between `prefix` and a nonempty prefix of `text`.
fn edits(prefix: &[char], text: &[char]) -> usize {
    let mut row: Vec<usize> = (0..=prefix.len()).collect();
    let distances = text.iter().map(|letter| {
        let above = row.clone();
        row[0] += 1;
        for (index, other) in prefix.iter().enumerate() {
            let replaced = above[index] + usize::from(letter != other);
            row[index + 1] = replaced.min(above[index + 1] + 1).min(row[index] + 1);
        }
        row[prefix.len()]
    });
    distances.min().unwrap()
}

fn scan<'a>(model: &'a Model, prefix: &[u8], is_fuzzy: bool) -> Vec<(Suggestion<'a>, f32)> {
    let (wanted, mut found) = (lower_case(prefix), Vec::new());
    let exact = String::from_iter(&wanted);
    for (text, (weight, payload)) in model {
        let letters = lower_case(text);
        let edits = match is_fuzzy {
            true => edits(&wanted, &letters),
            false if letters.starts_with(&wanted) => 0,
            false => continue,
        };
        if edits <= 1 {
            let base = if text == exact.as_bytes() { 2_147_483_648.0 } else { f64::from(*weight) };
            let base = f64::from((base * libm::exp(-2.0 * edits as f64)) as f32);
            let score = base / libm::sqrt(1.0 + letters.len().abs_diff(prefix.len()) as f64);
            found.push((Suggestion { text, weight: *weight, payload }, score as f32));
        }
    }
    found.sort_by_cached_key(|(suggestion, _)| Text::new(suggestion.text).unwrap().key);
    found.sort_by(|left, right| right.1.total_cmp(&left.1));
    found
}

fn new_meter() -> Meter {
    let meter = Meter::default();
    meter.start_read(usize::MAX);
    meter
}

fn assert_matches(dictionary: &Suggestions, model: &Model, letters: &[&[u8]], rng: &mut Rng) {
    let contents = dictionary.iter(None).map(|it| (it.text.into(), (it.weight, it.payload.into())));
    assert_eq!(contents.collect::<Model>(), *model);
    let lengths = dictionary.entries.iter().map(|(key, entry)| key.len() + entry.payload().len());
    assert_eq!((dictionary.len(), dictionary.byte_len()), (model.len(), lengths.sum()));
    for len in 0..7 {
        let (prefix, is_fuzzy) = (word(rng, letters, len), rng.below(3) > 0);
        let (query, expected) =
            (Query::new(&prefix, is_fuzzy).unwrap(), scan(model, &prefix, is_fuzzy));
        for count in [1, 5, 40, usize::MAX] {
            let found: Vec<_> = dictionary.search(&query, count, &new_meter()).unwrap().collect();
            assert_eq!(found, expected[..count.min(expected.len())], "{query:?}");
        }
    }
}

#[test]
fn dictionary_and_its_clones_match_a_scan() {
    let weights: [fn(&mut Rng) -> f32; 4] = [
        |_| 1.0,
        |rng| rng.below(1000) as f32 / 8.0,
        |rng| -(rng.below(1000) as f32),
        |rng| [0.0, 2.0, -2.0, 1e12, f32::INFINITY, f32::NEG_INFINITY][rng.below(6)],
    ];
    for seed in 0..12 {
        let rng = &mut Rng::new(seed as u64);
        let letters = [&LETTERS[..3], &LETTERS[5..], &LETTERS][seed % 3];
        let (mut dictionary, mut model) = (Suggestions::default(), Model::new());
        for round in 0..6 {
            let clone = (dictionary.clone(), model.clone());
            for _ in 0..rng.below(2000) {
                let len = 1 + rng.below(8);
                let (text, weight) = (word(rng, letters, len), weights[seed % 4](rng));
                let payload = &b"xy"[rng.below(3)..];
                let is_new = dictionary.insert(Text::new(&text).unwrap(), weight, payload);
                assert_eq!(is_new, !model.contains_key(&text));
                let entry = model.entry(text).or_default();
                entry.0 = weight;
                if !payload.is_empty() {
                    entry.1 = payload.into();
                }
            }
            let kept_tenths = [9, 10, 1][round % 3];
            model.retain(|text, _| {
                rng.below(10) < kept_tenths || !dictionary.remove(&Text::new(text).unwrap())
            });
            if round == 4 {
                dictionary.reallocate();
            }
            assert_matches(&dictionary, &model, letters, rng);
            assert_matches(&clone.0, &clone.1, letters, rng);
        }
    }
}

#[test]
fn search_visits_a_small_part_of_a_large_dictionary() {
    const LEN: usize = 100_000;
    let weights: [fn(&mut Rng) -> f32; 3] =
        [|_| 1.0, |rng| rng.below(LEN) as f32, |rng| 1e6 / (1 + rng.below(LEN)) as f32];
    let letters: Vec<_> = b"abcdefghijklmnopqrstuvwxyz".chunks(1).collect();
    for weight in weights {
        let (rng, mut dictionary) = (&mut Rng::new(1), Suggestions::default());
        while dictionary.len() < LEN {
            let len = 4 + rng.below(12);
            dictionary.insert(Text::new(&word(rng, &letters, len)).unwrap(), weight(rng), b"");
        }
        for prefix in ["", "m", "mo", "mou", "mouse", "mousetrap"] {
            for is_fuzzy in [false, true] {
                let (query, meter) =
                    (Query::new(prefix.as_bytes(), is_fuzzy).unwrap(), new_meter());
                drop(dictionary.search(&query, 5, &meter).unwrap());
                let visited = meter.take_charge().steps as usize / crate::meter::ELEMENT_STEPS;
                assert!(visited < LEN / 10, "{visited} for {query:?}");
            }
        }
    }
}

#[test]
fn lengths_are_limited_in_characters() {
    for letter in ["a", "É", "😀"] {
        let [text, prefix] = [255, 100].map(|count| letter.repeat(count));
        assert!(Text::new(text.as_bytes()).is_some());
        assert!(Text::new(format!("{text}a").as_bytes()).is_none());
        assert!(Query::new(prefix.as_bytes(), true).is_some());
        assert!(Query::new(format!("{prefix}a").as_bytes(), true).is_none());
    }
}

/// Replicas that were built with different compilers must order a dictionary alike.
#[test]
fn case_folding_is_fixed() {
    let folded: String = ('\0'..=char::MAX).map(fold_char).collect();
    assert_eq!(quoris_types::crc64(0, folded.as_bytes()), 0x21ef_1677_14e9_d8fc);
}
