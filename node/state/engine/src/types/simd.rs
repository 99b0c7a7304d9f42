//! Compiles a loop for several instruction sets, and selects one at run time.
//!
//! The programs target the baseline of their architecture, which on x86-64 has neither a population
//! count nor byte shuffles. All variants come from the same code, which must use only integers, so
//! every replica computes the same result.
#![allow(unsafe_code, reason = "calls functions that need CPU features")]

/// Runs `kernel` with the widest vectors of this CPU. Only code that is inlined into it uses them.
#[inline]
pub(crate) fn vectorized<T>(kernel: impl FnOnce() -> T) -> T {
    #[cfg(all(target_arch = "x86_64", not(miri)))]
    {
        cpufeatures::new!(has_avx512, "avx512bw", "avx512vl", "avx512vbmi", "avx512vpopcntdq");
        cpufeatures::new!(has_avx2, "avx2", "popcnt");

        #[target_feature(enable = "avx512bw,avx512vl,avx512vbmi,avx512vpopcntdq")]
        fn with_avx512<T>(kernel: impl FnOnce() -> T) -> T {
            kernel()
        }

        #[target_feature(enable = "avx2,popcnt")]
        fn with_avx2<T>(kernel: impl FnOnce() -> T) -> T {
            kernel()
        }

        if has_avx512::get() {
            // SAFETY: the CPU has the features.
            return unsafe { with_avx512(kernel) };
        } else if has_avx2::get() {
            // SAFETY: as above.
            return unsafe { with_avx2(kernel) };
        }
    }
    kernel()
}
