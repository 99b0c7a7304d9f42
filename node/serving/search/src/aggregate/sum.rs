//! Sums of floating-point numbers that do not depend on the order of their terms.

use crate::codec::{Decoder, Encoder};
use crate::error::{Error, Result};

const LIMB_BITS: u32 = 32;
/// A finite `f64` is a multiple of two to the power of this.
const UNIT_EXPONENT: i32 = -1074;
/// Enough for the greatest exponent, and for the carries of 2^64 terms.
const LIMBS: usize = 70;

/// An exact sum.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Sum {
    pub count: u64,
    /// Each is a position and a multiple of `2^(32 * position)` units. Most sums need one or two.
    limbs: Vec<(u8, i128)>,
    /// The sum of the terms that are infinite or NaN.
    not_finite: f64,
}

impl Sum {
    #[inline]
    pub fn add(&mut self, number: f64) {
        self.count += 1;
        if !number.is_finite() {
            self.not_finite += number;
            return;
        }
        let (bits, fraction_bits) = (number.abs().to_bits(), f64::MANTISSA_DIGITS - 1);
        // This leaves the implicit bit of a normal number in `mantissa`.
        let exponent = (bits >> fraction_bits).saturating_sub(1);
        let mantissa = (bits - (exponent << fraction_bits)).cast_signed();
        let mantissa = if number.is_sign_negative() { -mantissa } else { mantissa };
        // One multiplication is faster than a shift of 128 bits.
        let value = i128::from(mantissa) * i128::from(1_i64 << (exponent as u32 % LIMB_BITS));
        self.add_limb((exponent as u32 / LIMB_BITS) as u8, value);
    }

    #[inline]
    fn add_limb(&mut self, position: u8, value: i128) {
        match self.limbs.iter_mut().find(|limb| limb.0 == position) {
            Some(limb) => limb.1 = limb.1.wrapping_add(value),
            None => self.push_limb(position, value),
        }
    }

    #[cold]
    fn push_limb(&mut self, position: u8, value: i128) {
        self.limbs.push((position, value));
    }

    pub fn merge(&mut self, other: &Sum) {
        self.count = self.count.saturating_add(other.count);
        self.not_finite += other.not_finite;
        other.limbs.iter().for_each(|(position, value)| self.add_limb(*position, *value));
    }

    /// Rounds the sum to within one unit in the last place.
    pub fn to_f64(&self) -> f64 {
        let mut limbs = [0_i128; LIMBS];
        self.limbs.iter().for_each(|(position, value)| limbs[usize::from(*position)] = *value);
        // With the carries propagated, the highest three digits decide the result.
        let mut carry = 0_i128;
        let digits = limbs.map(|limb| {
            let total = carry.wrapping_add(limb);
            carry = total.wrapping_sub((total as i32).into()) >> LIMB_BITS;
            total as i32
        });
        let end = digits.iter().rposition(|digit| *digit != 0).map_or(0, |top| top + 1);
        let start = end.saturating_sub(3);
        let top = digits[start..end]
            .iter()
            .rfold(0, |top, digit| (top << LIMB_BITS) + i128::from(*digit));
        self.not_finite + libm::scalbn(top as f64, UNIT_EXPONENT + start as i32 * LIMB_BITS as i32)
    }

    pub fn encode(&self, out: &mut Encoder) {
        out.integer(self.count);
        out.number(self.not_finite);
        out.list(&self.limbs, |out, (position, value)| {
            [u64::from(*position), *value as u64, (*value >> 64) as u64]
                .into_iter()
                .for_each(|it| out.integer(it));
        });
    }

    pub fn decode(input: &mut Decoder<'_>) -> Result<Self> {
        let limb = |input: &mut Decoder<'_>| match (
            input.integer()?,
            input.integer()?,
            input.integer()?,
        ) {
            (position, ..) if position >= LIMBS as u64 => Err(Error::Malformed),
            (position, low, high) => Ok((position as u8, i128::from(high) << 64 | i128::from(low))),
        };
        Ok(Sum { count: input.integer()?, not_finite: input.number()?, limbs: input.list(limb)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_are_exact_in_any_order() {
        let cases: [(&[f64], f64); 8] = [
            (&[], 0.0),
            (&[0.1; 10], 1.0),
            (&[1e100, 1.0, -1e100], 1.0),
            (&[8191.5, 8192.25, -16383.75], 0.0),
            (&[f64::MAX, f64::MAX, -f64::MAX], f64::MAX),
            (&[f64::MAX, f64::MAX], f64::INFINITY),
            (&[5e-324, 5e-324, -0.0], 1e-323),
            (&[f64::NEG_INFINITY, 3.0], f64::NEG_INFINITY),
        ];
        for (terms, expected) in cases {
            for split in 0..=terms.len() {
                let [mut left, mut right] = [Sum::default(), Sum::default()];
                terms[..split].iter().for_each(|term| left.add(*term));
                terms[split..].iter().rev().for_each(|term| right.add(*term));
                right.merge(&left);
                assert_eq!(right.to_f64(), expected, "{terms:?}");
            }
        }
    }
}
