//! Links `lua_coverage.c` in place of libFuzzer's `trace-pc` callback.

fn main() {
    println!("cargo::rerun-if-changed=lua_coverage.c");
    println!("cargo::rustc-link-arg=-Wl,--wrap=__sanitizer_cov_trace_pc");
    for object in cc::Build::new().file("lua_coverage.c").compile_intermediates() {
        println!("cargo::rustc-link-arg={}", object.display());
    }
}
