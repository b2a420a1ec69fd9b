// Preloaded into a node, makes each of its syncs SYNC_US microseconds longer.
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int slow_sync(long call, int fd) {
    const char *us = getenv("SYNC_US");
    if (us) usleep(atoi(us));
    return syscall(call, fd);
}

int fsync(int fd) { return slow_sync(SYS_fsync, fd); }

int fdatasync(int fd) { return slow_sync(SYS_fdatasync, fd); }
