//! Tests that sparse and dense registers agree and that malformed input is rejected.

use alloc::vec::Vec;

use proptest::collection::vec as vec_of;
use proptest::prelude::*;

use super::*;

/// Registers that are set often, so that runs are split, joined and extended.
fn raises() -> impl Strategy<Value = Vec<(usize, u8)>> {
    let index = prop_oneof![0_usize..40, 16_300..REGISTERS, 0..REGISTERS];
    let value = prop_oneof![8 => 1_u8..4, 4 => 1_u8..=32, 1 => 33_u8..=51];
    vec_of((index, value), 0..300)
}

fn dense_of(original: &HyperLogLog) -> HyperLogLog {
    let mut dense = original.clone();
    dense.convert_to_dense().expect("the registers are well-formed");
    dense
}

proptest! {
    #[test]
    fn sparse_registers_match_array_model(raises in raises(), max in 18_usize..600) {
        let mut model = vec![0; REGISTERS];
        let mut sketch = HyperLogLog::default();
        for (index, value) in raises {
            let changed =
                sketch.raise_register(index, value, max).expect("the registers are well-formed");
            prop_assert_eq!(changed, model[index] < value);
            model[index] = value.max(model[index]);
            if sketch.as_ref().encoding() == RegisterEncoding::Sparse {
                prop_assert!(sketch.as_bytes().len() <= max);
            }
        }
        let mut union = Union::default();
        union.merge(sketch.as_ref()).expect("the registers are well-formed");
        let (dense, mut stored) = (dense_of(&sketch), HyperLogLog::default());
        union.store(&mut stored, max).expect("the registers are well-formed");
        prop_assert_eq!(&dense_registers(dense_of(&stored).as_bytes()).collect::<Vec<_>>(), &model);
        prop_assert_eq!(dense_registers(dense.as_bytes()).collect::<Vec<_>>(), model);
        prop_assert_eq!(dense.as_ref().count(), sketch.as_ref().count());
        prop_assert!(sketch.as_ref().count() == Ok(0) || sketch.as_ref().count() == Ok(union.count()));
    }

    #[test]
    fn dense_merge_keeps_the_larger_register(pair in [vec_of(any::<u8>(), 999), vec_of(any::<u8>(), 999)]) {
        let ([ours, theirs], mut merged) = (&pair, pair[0].clone());
        dense::merge(theirs, &mut merged);
        for index in 0..999 / 3 * 4 {
            prop_assert_eq!(dense::get(&merged, index), dense::get(ours, index).max(dense::get(theirs, index)));
        }
    }

    #[test]
    fn random_bytes_are_rejected_or_read_consistently(mut bytes in vec_of(any::<u8>(), 0..200), index in 0..REGISTERS) {
        bytes.splice(0..0, *b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80");
        let found = HyperLogLogRef::new(&bytes).expect("the header is valid");
        let count = found.count();
        prop_assert_eq!(Union::default().merge(found).is_ok(), count.is_ok());
        let mut sketch = HyperLogLog::copy_of(found);
        if sketch.raise_register(index, 5, 3000) == Ok(true) {
            prop_assert_eq!(sketch.as_ref().count().is_ok(), count.is_ok());
        }
        prop_assert_eq!(HyperLogLog::copy_of(found).convert_to_dense().is_ok(), count.is_ok());
    }
}

#[test]
fn adjacent_runs_merge_up_to_length_four() {
    let mut sketch = HyperLogLog::default();
    for index in [0, 2, 1, 3, 4] {
        assert_eq!(sketch.raise_register(index, 2, 3000), Ok(true));
    }
    let runs: Vec<_> =
        sketch.as_ref().runs().map(|run| run.expect("the registers are well-formed")).collect();
    let found: Vec<_> = runs.iter().map(|run| (run.value, run.len, run.bytes)).collect();
    assert_eq!(found, [(2, 4, 1), (2, 1, 1), (0, REGISTERS - 5, 2)]);
}

#[test]
fn invalid_headers_are_rejected() {
    let empty = HyperLogLog::default();
    let valid = empty.as_bytes();
    assert!(HyperLogLogRef::new(valid).is_some());
    assert!(
        HyperLogLogRef::new(&valid[..16]).is_some(),
        "missing registers are detected only when counting"
    );
    assert!(HyperLogLogRef::new(&valid[..15]).is_none());
    for (offset, byte) in [(0, b'h'), (4, 0), (4, 2)] {
        let mut invalid = valid.to_vec();
        invalid[offset] = byte;
        assert!(HyperLogLogRef::new(&invalid).is_none(), "byte {offset} is {byte}");
    }
    let dense = dense_of(&empty);
    assert!(HyperLogLogRef::new(dense.as_bytes()).is_some());
    assert!(HyperLogLogRef::new(&dense.as_bytes()[1..]).is_none());
}

#[test]
fn self_test_passes() {
    assert_eq!(self_test(), Ok(()));
}
