/* Preloaded into a reference server to stop its wall clock. The file named by FROZEN_CLOCK_FILE
 * holds the time as a native 64-bit integer, in milliseconds since the Unix epoch. The monotonic
 * clock keeps running, because it drives the server's event loop. */
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/time.h>
#include <unistd.h>

static const volatile int64_t *now_ms;

int gettimeofday(struct timeval *time, void *zone) {
    if (!now_ms) {
        int file = open(getenv("FROZEN_CLOCK_FILE"), O_RDONLY);
        now_ms = mmap(NULL, sizeof *now_ms, PROT_READ, MAP_SHARED, file, 0);
        if (now_ms == MAP_FAILED) abort();
        close(file);
    }
    int64_t ms = *now_ms;
    *time = (struct timeval){.tv_sec = ms / 1000, .tv_usec = ms % 1000 * 1000};
    return 0;
}
