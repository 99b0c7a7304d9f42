//! Bitfield arithmetic: integers of up to 64 bits at any bit offset, with overflow handling.

/// An integer of `bits` bits (1 to 64, unsigned up to 63) that begins at bit `offset`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Field {
    pub signed: bool,
    pub bits: u32,
    pub offset: u64,
}

/// The `OVERFLOW` mode of `BITFIELD`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Overflow {
    /// Keep the low bits.
    Wrap,
    /// Clamp to the field's range.
    Saturate,
    /// Leave the field unchanged.
    Fail,
}

/// A write to a field.
#[derive(Clone, Copy, Debug)]
pub(super) enum Change {
    Set(i64),
    Increment(i64),
}

impl Field {
    /// Returns the string length in bytes needed to hold the field.
    pub fn required_len(self) -> usize {
        ((self.offset + u64::from(self.bits) - 1) / 8) as usize + 1
    }

    /// Reads the field. Bits beyond the end of `bytes` are zero.
    pub fn load(self, bytes: &[u8]) -> i64 {
        let (window, _) = self.window(bytes);
        // Shift the field to the top, then back down to extend its sign.
        let left_aligned = window << (self.offset % 8);
        if self.signed {
            (left_aligned.cast_signed() >> (128 - self.bits)) as i64
        } else {
            (left_aligned >> (128 - self.bits)) as i64
        }
    }

    /// Writes the low bits of `value`. `bytes` must be at least [`Self::required_len`] long.
    pub fn store(self, bytes: &mut [u8], value: i64) {
        let (window, first) = self.window(bytes);
        let shift = 128 - self.bits - (self.offset % 8) as u32;
        let mask = ((1_u128 << self.bits) - 1) << shift;
        let changed = window & !mask | (value as u128) << shift & mask;
        let end = self.required_len();
        bytes[first..end].copy_from_slice(&changed.to_be_bytes()[..end - first]);
    }

    /// Returns the field's bytes, left-aligned in a `u128`, and the index of the first one.
    fn window(self, bytes: &[u8]) -> (u128, usize) {
        let first = (self.offset / 8) as usize;
        let present = bytes.get(first..self.required_len().min(bytes.len())).unwrap_or(&[]);
        let mut window = [0; 16];
        window[..present.len()].copy_from_slice(present);
        (u128::from_be_bytes(window), first)
    }

    /// Returns the field's new value, or `None` on overflow in `FAIL` mode.
    pub fn apply_change(self, old: i64, change: Change, overflow: Overflow) -> Option<i64> {
        let (min, max) = self.limits();
        let (target, is_set) = match change {
            // A negative value for an unsigned field is reinterpreted as a large `u64`.
            Change::Set(value) if !self.signed => (i128::from(value as u64), true),
            Change::Set(value) => (i128::from(value), true),
            Change::Increment(increment) => (i128::from(old) + i128::from(increment), false),
        };
        // Redis computes the distance to the maximum in 64 bits. When that overflows, a value far
        // below the minimum is treated as too large.
        let is_far_below_min = is_set && self.bits < 64 && max - target > i128::from(i64::MAX);
        match overflow {
            _ if (min..=max).contains(&target) => Some(target as i64),
            Overflow::Fail => None,
            Overflow::Saturate if target > max || is_far_below_min => Some(max as i64),
            Overflow::Saturate => Some(min as i64),
            Overflow::Wrap => Some(self.wrap(target)),
        }
    }

    /// Truncates a value to the field's width, with sign extension for signed fields.
    fn wrap(self, value: i128) -> i64 {
        let left_aligned = (value as u128) << (128 - self.bits);
        let field = Field { offset: 0, ..self };
        field.load(&left_aligned.to_be_bytes())
    }

    /// Returns the minimum and maximum value of the field.
    fn limits(self) -> (i128, i128) {
        if self.signed {
            let half = 1_i128 << (self.bits - 1);
            (-half, half - 1)
        } else {
            (0, (1_i128 << self.bits) - 1)
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use proptest::collection::vec as vec_of;
    use proptest::prelude::*;

    use super::*;

    fn fields() -> impl Strategy<Value = Field> {
        let unsigned = (1_u32..=63, 0_u64..200).prop_map(|(bits, offset)| (false, bits, offset));
        let signed = (1_u32..=64, 0_u64..200).prop_map(|(bits, offset)| (true, bits, offset));
        prop_oneof![unsigned, signed].prop_map(|(signed, bits, offset)| Field {
            signed,
            bits,
            offset,
        })
    }

    fn bits_of(bytes: &[u8]) -> Vec<bool> {
        bytes.iter().flat_map(|byte| (0..8).map(move |index| byte & (0x80 >> index) != 0)).collect()
    }

    proptest! {
        #[test]
        fn store_round_trips_and_preserves_other_bits(
            field in fields(), value: i64, mut bytes in vec_of(any::<u8>(), 40),
        ) {
            let before = bits_of(&bytes);
            let wrapped = field.wrap(i128::from(value));
            field.store(&mut bytes, wrapped);
            prop_assert_eq!(field.load(&bytes), wrapped);
            let after = bits_of(&bytes);
            let inside = field.offset as usize..(field.offset + u64::from(field.bits)) as usize;
            for index in (0..before.len()).filter(|index| !inside.contains(index)) {
                prop_assert_eq!(before[index], after[index]);
            }
            // The bits, read as a number, are the value.
            let number = after[inside].iter().fold(0_u64, |sum, bit| sum << 1 | u64::from(*bit));
            prop_assert_eq!(number, wrapped as u64 & (u64::MAX >> (64 - field.bits)));
        }

        #[test]
        fn increment_respects_overflow_mode(field in fields(), old: i64, increment: i64) {
            let old = field.wrap(i128::from(old));
            let (min, max) = field.limits();
            let exact = i128::from(old) + i128::from(increment);
            let change = |overflow| field.apply_change(old, Change::Increment(increment), overflow);
            let saturated = change(Overflow::Saturate).expect("SAT mode should always yield a value");
            prop_assert_eq!(i128::from(saturated), exact.clamp(min, max));
            let wrapped = i128::from(change(Overflow::Wrap).expect("WRAP mode should always yield a value"));
            prop_assert!((min..=max).contains(&wrapped));
            prop_assert_eq!((wrapped - exact) % (1 << field.bits), 0);
            let failed = change(Overflow::Fail);
            prop_assert_eq!(failed.map(i128::from), (exact == wrapped).then_some(exact));
        }
    }

    #[test]
    fn bits_past_the_end_are_zero() {
        let field = Field { signed: false, bits: 12, offset: 4 };
        assert_eq!(field.load(&[0xff]), 0xf00);
        assert_eq!(field.load(&[]), 0);
        assert_eq!(Field { offset: 800, ..field }.load(&[0xff]), 0);
    }
}
