//! Deterministic synthetic cache workloads with Zipf-distributed key popularity.

/// The number of keys in the Zipf distribution.
const KEYS: usize = 200_000;
/// One in this many requests is an unconditional write.
const WRITE_EVERY: u64 = 10;
/// The period of scans, in requests.
const SCAN_EVERY: u64 = 50_000;
/// The number of keys per scan. They are never requested again.
const SCAN_LEN: u64 = 10_000;
/// Scanned keys start here, above all other keys.
const SCAN_KEY_BASE: u64 = 1 << 38;
/// The number of requests after which a new key becomes the most popular.
const SHIFT_EVERY: u64 = 20;

#[derive(Clone, Copy, Debug)]
pub struct CacheRequest {
    pub key: u64,
    /// Whether the request is a `SET` instead of a `GET`.
    pub is_write: bool,
    /// Whether the request counts toward the hit ratio. Scan requests do not.
    pub counts_toward_hit_ratio: bool,
}

/// A Zipf distribution with exponent 1, from which traces are generated.
pub struct Traces {
    /// The cumulative weights by rank.
    cumulative_weights: Vec<f64>,
}

/// An endless sequence of requests.
#[derive(Clone, Copy)]
pub struct Trace<'a> {
    /// The label in the report.
    pub name: &'static str,
    cumulative_weights: &'a [f64],
    has_scans: bool,
    shifts_popularity: bool,
    rng_state: u64,
    /// The number of requests generated so far.
    generated: u64,
}

impl Traces {
    pub fn new() -> Traces {
        let sums = (1..=KEYS).scan(0.0, |sum, rank| {
            *sum += 1.0 / rank as f64;
            Some(*sum)
        });
        Traces { cumulative_weights: sums.collect() }
    }

    /// Returns the plain Zipf trace.
    pub fn zipf(&self) -> Trace<'_> {
        let rng_state = 88_172_645_463_325_252;
        Trace {
            name: "zipf",
            cumulative_weights: &self.cumulative_weights,
            has_scans: false,
            shifts_popularity: false,
            rng_state,
            generated: 0,
        }
    }

    /// Returns the plain trace and its variants with scans and with shifting popularity.
    pub fn all(&self) -> [Trace<'_>; 3] {
        let plain = self.zipf();
        [
            plain,
            Trace { name: "zipf with interleaved scans", has_scans: true, ..plain },
            Trace { name: "shifting popularity", shifts_popularity: true, ..plain },
        ]
    }
}

impl Trace<'_> {
    pub fn next(&mut self) -> CacheRequest {
        let request_index = self.generated;
        self.generated += 1;
        if self.has_scans && request_index % SCAN_EVERY >= SCAN_EVERY - SCAN_LEN {
            return CacheRequest {
                key: SCAN_KEY_BASE + request_index,
                is_write: false,
                counts_toward_hit_ratio: false,
            };
        }
        let point = (self.next_random() >> 11) as f64 / (1_u64 << 53) as f64
            * self.cumulative_weights[KEYS - 1];
        let rank = self.cumulative_weights.partition_point(|&sum| sum < point) as u64;
        // Each new key takes rank 0 and pushes the older ones down.
        let key = if self.shifts_popularity {
            KEYS as u64 + request_index / SHIFT_EVERY - rank
        } else {
            rank
        };
        CacheRequest {
            key,
            is_write: self.next_random().is_multiple_of(WRITE_EVERY),
            counts_toward_hit_ratio: true,
        }
    }

    /// Marsaglia's xorshift64.
    fn next_random(&mut self) -> u64 {
        self.rng_state ^= self.rng_state << 13;
        self.rng_state ^= self.rng_state >> 7;
        self.rng_state ^= self.rng_state << 17;
        self.rng_state
    }
}
