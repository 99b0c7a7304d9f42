/* Preloaded into a node to shift its clocks. The file named by FAKE_CLOCK_FILE holds two native
 * 64-bit integers: milliseconds to add to the wall clock, and to the boot clock. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static const volatile int64_t *offsets_ms;

__attribute__((constructor)) static void map_offsets(void) {
    int file = open(getenv("FAKE_CLOCK_FILE"), O_RDONLY);
    void *map = mmap(NULL, 2 * sizeof(int64_t), PROT_READ, MAP_SHARED, file, 0);
    if (map == MAP_FAILED) abort();
    close(file);
    offsets_ms = map;
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    int status = syscall(SYS_clock_gettime, clock, time);
    if (status == 0 && offsets_ms && (clock == CLOCK_REALTIME || clock == CLOCK_BOOTTIME)) {
        int64_t ns = time->tv_sec * 1000000000LL + time->tv_nsec;
        ns += offsets_ms[clock == CLOCK_BOOTTIME] * 1000000;
        time->tv_sec = ns / 1000000000;
        time->tv_nsec = ns % 1000000000;
    }
    return status;
}
