/* Preloaded into a node to make its disk or its resolver hang. Each fault lasts while a file exists
 * in the directory that GRAY_FAULTS_DIR names:
 *
 *   sync      fsync and fdatasync wait
 *   write     pwrite waits
 *   resolver  lookups of names that end in ".test" wait and then fail; otherwise these names
 *             resolve to 127.0.0.1
 *
 * The file holds the wait in milliseconds. If it is empty, calls wait until it is removed.
 *
 *   cc -shared -fPIC -o gray_faults.so gray_faults.c
 *   LD_PRELOAD=./gray_faults.so GRAY_FAULTS_DIR=faults quoris-node ...
 *   touch faults/sync */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <limits.h>
#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

/* Returns whether the fault was active. */
static int wait_for(const char *fault) {
    char path[PATH_MAX], text[16] = {0};
    snprintf(path, sizeof path, "%s/%s", getenv("GRAY_FAULTS_DIR"), fault);
    int file = open(path, O_RDONLY);
    if (file < 0) return 0;
    long wait_ms = read(file, text, sizeof text - 1) > 0 ? atol(text) : LONG_MAX;
    close(file);
    for (; wait_ms > 0 && access(path, F_OK) == 0; wait_ms -= 20) usleep(20000);
    return 1;
}

int fsync(int file) {
    wait_for("sync");
    return syscall(SYS_fsync, file);
}

int fdatasync(int file) {
    wait_for("sync");
    return syscall(SYS_fdatasync, file);
}

ssize_t pwrite64(int file, const void *bytes, size_t count, off64_t offset) {
    wait_for("write");
    return syscall(SYS_pwrite64, file, bytes, count, offset);
}

int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints,
                struct addrinfo **result) {
    const char *suffix = name ? strrchr(name, '.') : NULL;
    if (suffix && strcmp(suffix, ".test") == 0) {
        if (wait_for("resolver")) return EAI_AGAIN;
        name = "127.0.0.1";
    }
    __typeof__(getaddrinfo) *next = dlsym(RTLD_NEXT, "getaddrinfo");
    return next(name, service, hints, result);
}
