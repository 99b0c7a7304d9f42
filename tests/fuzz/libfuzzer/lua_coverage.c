/* Reports the coverage of the Lua interpreter to libFuzzer.
 *
 * GCC offers only -fsanitize-coverage=trace-pc, which libFuzzer does not support. This callback
 * counts each basic block in libFuzzer's extra counters, by a hash of its address. */
#include <stdint.h>

__attribute__((section("__libfuzzer_extra_counters"), used, retain, aligned(8)))
static uint8_t counters[1 << 15];

__attribute__((no_sanitize_address, no_sanitize_coverage))
void __wrap___sanitizer_cov_trace_pc(void) {
    /* The distance from this function is the same wherever the program is loaded. */
    uintptr_t offset =
        (uintptr_t)__builtin_return_address(0) - (uintptr_t)__wrap___sanitizer_cov_trace_pc;
    counters[(offset * 0x9e3779b97f4a7c15) >> (64 - 15)]++;
}
