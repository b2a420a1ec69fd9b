// Preloaded into a node, injects the faults for which a file $FAULTS-NAME exists.
#include <errno.h>
#include <netinet/in.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static int has(const char *fault) {
    char path[4096];
    snprintf(path, sizeof path, "%s-%s", getenv("FAULTS"), fault);
    return access(path, F_OK) == 0;
}

static int faulty_sync(long call, int fd) {
    char thread[16] = "";
    prctl(PR_GET_NAME, thread);
    while (has("hang") || (has("hang-snapshot") && strcmp(thread, "keeper") == 0)) usleep(10000);
    if (has("slow")) usleep(150000);
    if (has("very-slow")) sleep(2);
    if (has("fail")) return errno = EIO, -1;
    return syscall(call, fd);
}

int fsync(int fd) { return faulty_sync(SYS_fsync, fd); }

int fdatasync(int fd) { return faulty_sync(SYS_fdatasync, fd); }

// Needs no such file: a block that begins with the mark is a bad sector until it is overwritten.
ssize_t pread64(int fd, void *to, size_t bytes, off_t at) {
    static const char mark[] = "<bad sector>";
    ssize_t count = syscall(SYS_pread64, fd, to, bytes, at), length = sizeof mark - 1;
    for (ssize_t block = -at & 4095; block + length <= count; block += 4096)
        if (memcmp((char *)to + block, mark, length) == 0) return errno = EIO, -1;
    return count;
}

int connect(int fd, const struct sockaddr *to, socklen_t length) {
    char fault[32];
    snprintf(fault, sizeof fault, "connect-%d", ntohs(((struct sockaddr_in *)to)->sin_port));
    if (to->sa_family == AF_INET && has(fault)) return errno = EHOSTUNREACH, -1;
    return syscall(SYS_connect, fd, to, length);
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    int is_ahead = clock == CLOCK_REALTIME && has("year-ahead");
    int result = syscall(SYS_clock_gettime, clock, time);
    if (result == 0 && is_ahead) time->tv_sec += 365 * 86400;
    return result;
}

// Blocks the main thread, which reads the sockets of the node, at its next connection.
int accept4(int fd, struct sockaddr *from, socklen_t *length, int flags) {
    while (has("hang-accept") && syscall(SYS_gettid) == getpid()) usleep(10000);
    return syscall(SYS_accept4, fd, from, length, flags);
}
