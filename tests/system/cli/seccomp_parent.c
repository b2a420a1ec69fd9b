// Runs a command under a seccomp filter: seccomp_parent listen|skip-fsync COMMAND...
//
// `listen` keeps a listener open, as some sandboxes do. `skip-fsync` makes every fsync and
// fdatasync succeed without effect.
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <stddef.h>
#include <stdio.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

int main(int count, char **words) {
    if (count < 3) return 1;
    int listens = strcmp(words[1], "listen") == 0;
    struct sock_filter filter[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fsync, 2, 0),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fdatasync, 1, 0),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
        // An error number of 0 is a success.
        BPF_STMT(BPF_RET | BPF_K, listens ? SECCOMP_RET_ALLOW : SECCOMP_RET_ERRNO),
    };
    struct sock_fprog program = {sizeof filter / sizeof *filter, filter};
    prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0);
    int flags = listens ? SECCOMP_FILTER_FLAG_NEW_LISTENER : 0;
    int listener = syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, flags, &program);
    if (listener >= 0) {
        // The listener would otherwise be closed when the command starts.
        if (listens) fcntl(listener, F_SETFD, 0);
        execvp(words[2], words + 2);
    }
    perror("seccomp_parent");
    return 1;
}
