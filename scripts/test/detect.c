/* Preloaded into a test program by repeat.py. Ends it with SIGSYS as soon as its test starts a thread or a process,
 * opens a socket, sleeps or reads the clock. The main thread belongs to the test harness. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <pthread.h>
#include <stddef.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#define END_AT(call) BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, call, 0, 1), BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_KILL_PROCESS)

static void *(*test_body)(void *);

/* A filter also sees the calls that rustix makes without the C library. It applies only to this thread. */
static void *run_filtered(void *argument) {
    struct sock_filter rules[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        END_AT(SYS_clone),
        END_AT(SYS_clone3),
        END_AT(SYS_socket),
        END_AT(SYS_socketpair),
        END_AT(SYS_clock_nanosleep),
        END_AT(SYS_clock_gettime),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog filter = {sizeof rules / sizeof rules[0], rules};
    if (prctl(PR_SET_DUMPABLE, 0) || prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) || prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &filter)) {
        abort();
    }
    return test_body(argument);
}

int pthread_create(pthread_t *thread, const pthread_attr_t *attributes, void *(*body)(void *), void *argument) {
    typeof(pthread_create) *create = dlsym(RTLD_NEXT, "pthread_create");
    test_body = body;
    return create(thread, attributes, run_filtered, argument);
}

/* The C library reads the clock without a system call. */
int clock_gettime(clockid_t clock, struct timespec *time) {
    return syscall(SYS_clock_gettime, clock, time);
}
