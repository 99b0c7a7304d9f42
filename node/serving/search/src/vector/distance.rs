//! Element types and distances.
//!
//! Sums use a fixed number of lanes and no fused multiply-add, so every CPU computes the same
//! distance. All types except `FLOAT64` are compared as `f32`.
#![expect(clippy::inline_always, reason = "only inlined code uses the selected CPU features")]

use std::cell::RefCell;

use fearless_simd::prelude::*;
use fearless_simd::{Level, dispatch, f32x16, u8x64};

use super::VectorSchema;

/// The bytes of one SIMD vector.
const BLOCK_BYTES: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Element {
    Float32,
    Float64,
    Float16,
    Bfloat16,
    Int8,
    Uint8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Metric {
    /// The squared Euclidean distance.
    L2,
    /// 1 minus the inner product.
    InnerProduct,
    /// 1 minus the cosine of the angle, or 1 if a vector is zero.
    Cosine,
}

/// 2^112: the ratio of an `f16` to the `f32` with the same exponent and fraction fields.
const HALF_SCALE: f32 = f32::from_bits(0x7780_0000);

impl Element {
    pub fn bytes(self) -> usize {
        match self {
            Element::Float64 => 8,
            Element::Float32 => 4,
            Element::Float16 | Element::Bfloat16 => 2,
            Element::Int8 | Element::Uint8 => 1,
        }
    }

    /// Appends the nearest value of this type. Returns false if an integer type lacks the value.
    pub fn append(self, value: f64, out: &mut Vec<u8>) -> bool {
        // Drops the low bits, rounding to even.
        let round = |bits: u32, low: u32| (bits + (1 << (low - 1)) - 1 + (bits >> low & 1)) >> low;
        let single = value as f32;
        match self {
            Element::Float64 => out.extend(value.to_le_bytes()),
            Element::Float32 => out.extend(single.to_le_bytes()),
            Element::Bfloat16 => out.extend((round(single.to_bits(), 16) as u16).to_le_bytes()),
            Element::Float16 => {
                let magnitude = round((single.abs() / HALF_SCALE).to_bits(), 13).min(0x7c00);
                out.extend(((single.to_bits() >> 16 & 0x8000 | magnitude) as u16).to_le_bytes());
            }
            Element::Int8 if f64::from(value as i8) == value => out.push(value as i8 as u8),
            Element::Uint8 if f64::from(value as u8) == value => out.push(value as u8),
            Element::Int8 | Element::Uint8 => return false,
        }
        true
    }

    /// Converts a vector to `f32` values, and passes each with the next element of `out` to `store`.
    #[inline(always)]
    pub fn widen<T>(self, vector: &[u8], out: &mut [T], store: impl Fn(f32) -> T) {
        #[inline(always)]
        fn map<const N: usize, T>(vector: &[u8], out: &mut [T], convert: impl Fn([u8; N]) -> T) {
            for (out, bytes) in out.iter_mut().zip(vector.as_chunks().0) {
                *out = convert(*bytes);
            }
        }
        let bits = |bytes| u32::from(u16::from_le_bytes(bytes));
        match self {
            Element::Float32 => map(vector, out, |it| store(f32::from_le_bytes(it))),
            Element::Float64 => map(vector, out, |it| store(f64::from_le_bytes(it) as f32)),
            Element::Bfloat16 => map(vector, out, |it| store(f32::from_bits(bits(it) << 16))),
            Element::Float16 => map(vector, out, |it| store(from_half(bits(it)))),
            Element::Int8 => map(vector, out, |[byte]| store(f32::from(byte as i8))),
            Element::Uint8 => map(vector, out, |[byte]| store(f32::from(byte))),
        }
    }
}

#[inline(always)]
fn from_half(bits: u32) -> f32 {
    let magnitude = (f32::from_bits((bits & 0x7fff) << 13) * HALF_SCALE).to_bits();
    let not_finite = if bits & 0x7c00 == 0x7c00 { 0x7f80_0000 } else { 0 };
    f32::from_bits((bits & 0x8000) << 16 | magnitude | not_finite)
}

/// The vector of a query.
#[derive(Debug)]
pub(super) struct Probe {
    schema: VectorSchema,
    level: Level,
    /// Little-endian `f64` values for `FLOAT64`, and otherwise `f32` values.
    values: Vec<u8>,
    squared_norm: f64,
    /// The `f32` values of the other vector.
    scratch: RefCell<Vec<[u8; 4]>>,
}

impl Probe {
    /// `vector` must have the length that the schema requires.
    pub fn new(schema: VectorSchema, vector: &[u8]) -> Self {
        let mut scratch = vec![[0; 4]; schema.dimensions];
        schema.element.widen(vector, &mut scratch, f32::to_le_bytes);
        let values =
            if schema.element == Element::Float64 { vector } else { scratch.as_flattened() }
                .to_vec();
        let mut probe = Probe {
            schema,
            level: Level::new(),
            values,
            squared_norm: 0.0,
            scratch: scratch.into(),
        };
        probe.squared_norm = probe.sums(vector).1;
        probe
    }

    /// Estimates the time of [`Probe::distance`].
    pub fn cost_ns(&self) -> usize {
        20 + self.schema.dimensions / if self.schema.element == Element::Float32 { 4 } else { 1 }
    }

    /// Returns the distance to a stored vector. An undefined distance is infinite.
    pub fn distance(&self, vector: &[u8]) -> f64 {
        let (sum, squared_norm) = self.sums(vector);
        let distance = match self.schema.metric {
            Metric::L2 => sum,
            Metric::InnerProduct => 1.0 - sum,
            Metric::Cosine if squared_norm == 0.0 || self.squared_norm == 0.0 => 1.0,
            Metric::Cosine => {
                (1.0 - sum / (squared_norm * self.squared_norm).sqrt()).clamp(0.0, 2.0)
            }
        };
        if distance.is_nan() { f64::INFINITY } else { self.rounded(distance) }
    }

    /// Rounds to the precision of this field's distances.
    pub fn rounded(&self, distance: f64) -> f64 {
        if self.schema.element == Element::Float64 { distance } else { f64::from(distance as f32) }
    }

    /// Returns the sum of the squared differences for L2, or else the inner product; and for the
    /// cosine also the squared norm of `vector`.
    fn sums(&self, vector: &[u8]) -> (f64, f64) {
        let VectorSchema { element, metric, .. } = self.schema;
        match element {
            Element::Float64 => double_sums(metric, &self.values, vector),
            Element::Float32 => {
                dispatch!(self.level, simd => single_sums(simd, metric, &self.values, vector))
            }
            _ => {
                let scratch = &mut **self.scratch.borrow_mut();
                dispatch!(self.level, simd => {
                    element.widen(vector, scratch, f32::to_le_bytes);
                    single_sums(simd, metric, &self.values, scratch.as_flattened())
                })
            }
        }
    }
}

#[inline(always)]
fn single_sums<S: Simd>(simd: S, metric: Metric, probe: &[u8], vector: &[u8]) -> (f64, f64) {
    // Each metric gets a loop without branches.
    match metric {
        Metric::L2 => sum_blocks(simd, Metric::L2, probe, vector),
        Metric::InnerProduct => sum_blocks(simd, Metric::InnerProduct, probe, vector),
        Metric::Cosine => sum_blocks(simd, Metric::Cosine, probe, vector),
    }
}

#[inline(always)]
fn sum_blocks<S: Simd>(simd: S, metric: Metric, probe: &[u8], vector: &[u8]) -> (f64, f64) {
    let (probe, probe_rest) = probe.as_chunks::<BLOCK_BYTES>();
    let (vector, vector_rest) = vector.as_chunks::<BLOCK_BYTES>();
    let mut sums = [f32x16::splat(simd, 0.0); 2];
    for (left, right) in probe.iter().zip(vector) {
        add_block(simd, metric, &mut sums, left, right);
    }
    if !probe_rest.is_empty() {
        let (mut left, mut right) = ([0; BLOCK_BYTES], [0; BLOCK_BYTES]);
        left[..probe_rest.len()].copy_from_slice(probe_rest);
        right[..vector_rest.len()].copy_from_slice(vector_rest);
        add_block(simd, metric, &mut sums, &left, &right);
    }
    (sum_lanes(sums[0]), sum_lanes(sums[1]))
}

#[inline(always)]
fn add_block<S: Simd>(
    simd: S,
    metric: Metric,
    [sum, norm]: &mut [f32x16<S>; 2],
    left: &[u8; BLOCK_BYTES],
    right: &[u8; BLOCK_BYTES],
) {
    let left: f32x16<S> = u8x64::load_array_ref(simd, left).bitcast();
    let right: f32x16<S> = u8x64::load_array_ref(simd, right).bitcast();
    match metric {
        Metric::L2 => *sum += (left - right) * (left - right),
        Metric::InnerProduct => *sum += left * right,
        Metric::Cosine => {
            *sum += left * right;
            *norm += right * right;
        }
    }
}

#[inline(always)]
fn sum_lanes<S: Simd>(lanes: f32x16<S>) -> f64 {
    let (low, high) = lanes.split();
    let (low, high) = (low + high).split();
    let quarters: [f32; 4] = (low + high).into();
    f64::from((quarters[0] + quarters[2]) + (quarters[1] + quarters[3]))
}

fn double_sums(metric: Metric, probe: &[u8], vector: &[u8]) -> (f64, f64) {
    let pairs = probe.as_chunks().0.iter().zip(vector.as_chunks().0);
    pairs.fold((0.0, 0.0), |(sum, norm), (left, right)| {
        let (left, right) = (f64::from_le_bytes(*left), f64::from_le_bytes(*right));
        let term =
            if metric == Metric::L2 { (left - right) * (left - right) } else { left * right };
        (sum + term, norm + right * right)
    })
}
