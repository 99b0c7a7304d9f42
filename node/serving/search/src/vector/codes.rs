//! The small form in which an index stores vectors, and the distances between them.
//!
//! A *code* has one `i8` per component, padded with zeros to a multiple of 32 bytes, and then three
//! `f32`s: the *scale* by which the components are multiplied, the norm of the result, and a bound on
//! its distance from the vector. That bound lets a scan rule out most vectors without their exact
//! values. With few dimensions a code has one `f32` per component instead, and no bound.

use std::sync::Arc;

use fearless_simd::{Level, dispatch, f32x8, i8x32, i32x8, prelude::*, u8x32};

use super::{Metric, VectorSchema};

const BLOCK_BYTES: usize = 32;

/// With fewer dimensions, many neighbors would have the same 8-bit code.
const QUANTIZED_DIMENSIONS_MIN: usize = 32;

/// Between these norms, an exact distance neither overflows nor underflows.
const NORM_MIN: f64 = 1e-15;
const NORM_MAX: f64 = 1e15;
/// Bounds the rounding of an exact distance, relative to the norms of its vectors.
const ROUNDING: f64 = 3e-4;

#[derive(Clone, Debug)]
pub(super) struct Codec {
    schema: VectorSchema,
    component_bytes: usize,
    level: Level,
    /// It is subtracted for `L2`, whose vectors can differ by little and be far from zero.
    pub origin: Arc<[f64]>,
}

/// The values that follow the components of a quantized code.
struct Trailer {
    scale: f32,
    norm: f32,
    error: f32,
}

const TRAILER_BYTES: usize = 3 * size_of::<f32>();

impl Trailer {
    #[inline]
    fn read(bytes: &[u8]) -> Self {
        let number = |index: usize| f32::from_ne_bytes(bytes.as_chunks().0[index]);
        Trailer { scale: number(0), norm: number(1), error: number(2) }
    }
}

impl Codec {
    pub fn new(schema: VectorSchema) -> Self {
        let mut codec =
            Self { schema, component_bytes: 0, level: Level::new(), origin: Arc::default() };
        let bytes = schema.dimensions * if codec.is_quantized() { 1 } else { size_of::<f32>() };
        codec.component_bytes = bytes.next_multiple_of(BLOCK_BYTES);
        codec
    }

    /// Makes a vector the origin, if the metric has one. Earlier codes become invalid.
    pub fn center_on(&mut self, vector: &[u8]) {
        if self.schema.metric == Metric::L2 {
            let components = self.schema.components(vector).into_iter();
            self.origin = components.map(|x| if x.abs() < NORM_MAX { x } else { 0.0 }).collect();
        }
    }

    #[inline]
    pub fn is_quantized(&self) -> bool {
        self.schema.dimensions >= QUANTIZED_DIMENSIONS_MIN
    }

    pub fn code_bytes(&self) -> usize {
        self.component_bytes + if self.is_quantized() { TRAILER_BYTES } else { 0 }
    }

    /// The part of a code on which [`Codec::distance`] depends.
    pub fn identity<'c>(&self, code: &'c [u8]) -> &'c [u8] {
        &code[..code.len().min(self.component_bytes + size_of::<f32>())]
    }

    pub fn encode(&self, vector: &[u8]) -> Vec<u8> {
        let mut vector = self.schema.components(vector);
        vector.iter_mut().zip(&*self.origin).for_each(|(x, origin)| *x -= origin);
        let (mut norm, is_cosine) =
            (norm_of(vector.iter().copied()), self.schema.metric == Metric::Cosine);
        let is_bounded = norm <= NORM_MAX && !(is_cosine && norm < NORM_MIN);
        if !is_bounded {
            vector.fill(0.0);
        } else if is_cosine {
            vector.iter_mut().for_each(|x| *x /= norm);
            norm = 1.0;
        }
        let mut code = Vec::with_capacity(self.code_bytes());
        if !self.is_quantized() {
            code.extend(vector.iter().flat_map(|x| (*x as f32).to_ne_bytes()));
            code.resize(self.component_bytes, 0);
            return code;
        }
        let step = vector.iter().fold(NORM_MIN * NORM_MIN, |max, x| x.abs().max(max)) / 127.0;
        code.extend(vector.iter().map(|x| (x / step + 0.5_f64.copysign(*x)) as i8 as u8));
        let steps = || code.iter().map(|byte| f64::from(*byte as i8));
        let steps_norm = norm_of(steps());
        let scale =
            f64::from(if is_cosine && is_bounded { steps_norm.recip() } else { step } as f32);
        let error = norm_of(steps().zip(&vector).map(|(steps, x)| x - steps * scale));
        let error = if is_bounded { error + ROUNDING * norm + NORM_MIN } else { f64::INFINITY };
        code.resize(self.component_bytes, 0);
        code.extend(
            [scale, scale * steps_norm, error].iter().flat_map(|x| (*x as f32).to_ne_bytes()),
        );
        code
    }

    /// Orders codes roughly as the metric orders their vectors.
    #[inline]
    pub fn distance(&self, a: &[u8], b: &[u8]) -> f32 {
        let ((a, a_rest), (b, b_rest)) = (a.as_chunks(), b.as_chunks());
        if self.is_quantized() {
            let product = dispatch!(self.level, simd => integer_product(simd, a, b));
            let (a, b) = (Trailer::read(a_rest), Trailer::read(b_rest));
            let product = product as f32 * (a.scale * b.scale);
            let is_l2 = self.schema.metric == Metric::L2;
            if is_l2 { a.norm * a.norm + b.norm * b.norm - 2.0 * product } else { -product }
        } else if self.schema.metric == Metric::InnerProduct {
            -dispatch!(self.level, simd => float_sum::<_, false>(simd, a, b))
        } else {
            dispatch!(self.level, simd => float_sum::<_, true>(simd, a, b))
        }
    }

    /// The exact distance between the vectors of two quantized codes is at least this, before it is
    /// rounded to the precision of the field.
    #[inline]
    pub fn lower_bound(&self, a: &[u8], b: &[u8]) -> f64 {
        let ((a, a_rest), (b, b_rest)) = (a.as_chunks(), b.as_chunks());
        let product = dispatch!(self.level, simd => integer_product(simd, a, b));
        let widen = |it: Trailer| [it.scale, it.norm, it.error].map(f64::from);
        let [a_scale, a_norm, a_error] = widen(Trailer::read(a_rest));
        let [b_scale, b_norm, b_error] = widen(Trailer::read(b_rest));
        let product = f64::from(product) * a_scale * b_scale;
        let bound = if self.schema.metric == Metric::L2 {
            // The triangle inequality. The factor allows for the rounding of the norms.
            let square = (a_norm * a_norm + b_norm * b_norm) * (1.0 - 1e-6) - 2.0 * product;
            (square.max(0.0).sqrt() - a_error - b_error).max(0.0).powi(2)
        } else {
            // The Cauchy-Schwarz inequality.
            1.0 - (product + a_norm * b_error + a_error * (b_norm + b_error))
        };
        if bound.is_nan() { f64::NEG_INFINITY } else { bound }
    }
}

fn norm_of(components: impl Iterator<Item = f64>) -> f64 {
    components.map(|x| x * x).sum::<f64>().sqrt()
}

type Block = [u8; BLOCK_BYTES];

#[expect(clippy::inline_always, reason = "only inlined code gets the features of the CPU")]
#[inline(always)]
fn integer_product<S: Simd>(simd: S, a: &[Block], b: &[Block]) -> i32 {
    let mut sum = i32x8::splat(simd, 0);
    for (a, b) in a.iter().zip(b) {
        let (a_low, a_high) = u8x32::load_array_ref(simd, a).bitcast::<i8x32<S>>().widen();
        let (b_low, b_high) = u8x32::load_array_ref(simd, b).bitcast::<i8x32<S>>().widen();
        sum += a_low.pairwise_dot_product(b_low) + a_high.pairwise_dot_product(b_high);
    }
    sum.reduce_sum()
}

/// Sums the squares of the differences, or else the products.
#[expect(clippy::inline_always, reason = "only inlined code gets the features of the CPU")]
#[inline(always)]
fn float_sum<S: Simd, const DIFFERENCES: bool>(simd: S, a: &[Block], b: &[Block]) -> f32 {
    let mut sum = f32x8::splat(simd, 0.0);
    for (a, b) in a.iter().zip(b) {
        let a: f32x8<S> = u8x32::load_array_ref(simd, a).bitcast();
        let b: f32x8<S> = u8x32::load_array_ref(simd, b).bitcast();
        sum += if DIFFERENCES { (a - b) * (a - b) } else { a * b };
    }
    sum.reduce_sum()
}
