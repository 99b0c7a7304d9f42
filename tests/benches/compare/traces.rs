//! Deterministic synthetic cache workloads with Zipf-distributed key popularity.

/// The number of keys in the Zipf distribution.
const KEYS: usize = 200_000;
/// One in this many requests is an unconditional write.
const WRITES: u64 = 10;
/// The period of scans, in requests.
const SCAN_EVERY: u64 = 50_000;
/// The number of keys per scan. They are never requested again.
const SCAN_LEN: u64 = 10_000;
/// The number of requests after which a new key becomes the most popular.
const SHIFT_EVERY: u64 = 20;

#[derive(Clone, Copy, Debug)]
pub struct CacheRequest {
    pub key: u64,
    /// Whether the request is a `SET` instead of a `GET`.
    pub writes: bool,
    /// Whether the request counts toward the hit ratio. Scan requests do not.
    pub counts: bool,
}

/// A Zipf distribution with exponent 1, from which traces are generated.
pub struct Traces {
    /// The cumulative weights by rank.
    sums: Vec<f64>,
}

/// An endless sequence of requests.
#[derive(Clone, Copy)]
pub struct Trace<'a> {
    /// The label in the report.
    pub name: &'static str,
    sums: &'a [f64],
    scans: bool,
    shifts: bool,
    random: u64,
    sent: u64,
}

impl Traces {
    pub fn new() -> Traces {
        let sums = (1..=KEYS).scan(0.0, |sum, rank| {
            *sum += 1.0 / rank as f64;
            Some(*sum)
        });
        Traces { sums: sums.collect() }
    }

    /// Returns the plain Zipf trace.
    pub fn zipf(&self) -> Trace<'_> {
        let random = 88_172_645_463_325_252;
        Trace { name: "zipf", sums: &self.sums, scans: false, shifts: false, random, sent: 0 }
    }

    /// Returns the plain trace and its variants with scans and with shifting popularity.
    pub fn all(&self) -> [Trace<'_>; 3] {
        let popular = self.zipf();
        [
            popular,
            Trace { name: "zipf with scans in between", scans: true, ..popular },
            Trace { name: "shifting popularity", shifts: true, ..popular },
        ]
    }
}

impl Trace<'_> {
    pub fn next(&mut self) -> CacheRequest {
        let number = self.sent;
        self.sent += 1;
        if self.scans && number % SCAN_EVERY >= SCAN_EVERY - SCAN_LEN {
            return CacheRequest { key: (1 << 38) + number, writes: false, counts: false };
        }
        let chance = (self.draw() >> 11) as f64 / (1_u64 << 53) as f64 * self.sums[KEYS - 1];
        let rank = self.sums.partition_point(|&sum| sum < chance) as u64;
        // Each new key takes rank 0 and pushes the older ones down.
        let key = if self.shifts { KEYS as u64 + number / SHIFT_EVERY - rank } else { rank };
        CacheRequest { key, writes: self.draw().is_multiple_of(WRITES), counts: true }
    }

    /// Marsaglia's xorshift64.
    fn draw(&mut self) -> u64 {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        self.random
    }
}
