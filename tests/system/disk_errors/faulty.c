/* A disk that fails on demand. Preloaded:
 *
 *   COORD_FAULT_CONTROL   a file with "MODE PART [NUMBER]", or nothing: no fault. It is read
 *                         at each call, so that a fault begins and ends while the process runs.
 *   COORD_FAULT_SITES     a file that lists the call sites at which a "once-" mode has failed.
 *   COORD_FAULT_MATCH     text that a call site must contain for a "once-" mode to fail there.
 *   COORD_FAULT_PACKAGE   the directory of the Python files whose frames belong to a call site.
 *
 * PART is text that the path of a file must contain to be struck: "/log/", "/tree-".
 *
 *   eio-sync      syncs, and writes that are synchronous by themselves, fail with EIO
 *   eio-read      reads from offset NUMBER onwards fail with EIO; mapped pages stay readable
 *   eio-write     writes fail with EIO
 *   enospc        writes fail with ENOSPC
 *   short         writes take half of what they are given, then fail with ENOSPC
 *   slow          syncs and synchronous writes take NUMBER milliseconds longer
 *   stuck         they do not return while this is what the file says
 *
 * The following modes fail the first call whose site is not listed yet. They list the site and
 * delete the control file. A site consists of the call, the file and NUMBER frames of coord's code.
 *
 *   once-eio        any call fails with EIO
 *   once-exhausted  an open fails with EMFILE, or a call that needs space with ENOSPC
 *   once-short      a read or write transfers half of its bytes
 *
 * Writes that the kernel makes while the caller goes on (io_submit) are struck too: they begin as
 * ever, and their end is late, or a failure.
 */
#define _GNU_SOURCE
#include <dirent.h>
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <linux/aio_abi.h>
#include <pthread.h>
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

#define REAL(name) ((__typeof__(&name))dlsym(RTLD_NEXT, #name))

enum kind { OTHER = 0, SYNC = 1, WRITE = 2, READ = 4, OPEN = 8, ALLOCATE = 16 };

struct order {
    char mode[32], part[64], path[2 * PATH_MAX];
    int number;
};

static int is_ordered(struct order *order) {
    const char *control = getenv("COORD_FAULT_CONTROL");
    char text[256];
    int saved = errno, fd;
    ssize_t count = 0;
    if (!control)
        return 0;
    fd = syscall(SYS_openat, AT_FDCWD, control, O_RDONLY | O_CLOEXEC);
    if (fd >= 0) {
        count = syscall(SYS_read, fd, text, sizeof text - 1);
        syscall(SYS_close, fd);
    }
    errno = saved;
    if (count <= 0)
        return 0;
    text[count] = 0;
    order->number = 0;
    return sscanf(text, "%31s %63s %d", order->mode, order->part, &order->number) >= 2;
}

/* The file is `name` relative to `fd`, or `fd` itself if `name` is NULL. */
static int is_struck(int fd, const char *name, struct order *order) {
    char link[64];
    ssize_t length = 0;
    if (!is_ordered(order))
        return 0;
    if (fd != AT_FDCWD) {
        snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
        length = readlink(link, order->path, PATH_MAX - 1);
        if (length < 0)
            return 0;
    }
    snprintf(order->path + length, PATH_MAX, "%s%s", length && name ? "/" : "", name ? name : "");
    return strstr(order->path, order->part) != NULL;
}

/* --- faults that happen once ------------------------------------------------------------------ *
 *
 * On STACK_SIGNAL, Python's faulthandler writes the calling thread's stack to STACK_FD, and `write`
 * below collects it (see `report_stacks` in faults.py). Without the handler, as in the checks that
 * a server starts, sites have no frames. */

#define STACK_SIGNAL SIGRTMAX
#define STACK_FD INT_MAX

static __thread FILE *stack;

static void print_frames(FILE *site, int count) {
    struct sigaction action;
    char *text, *rest, file[512], function[128];
    size_t size;
    int number;
    if (sigaction(STACK_SIGNAL, NULL, &action) || action.sa_handler == SIG_DFL)
        return;
    stack = open_memstream(&text, &size);
    raise(STACK_SIGNAL);
    fclose(stack);
    stack = NULL;
    for (char *line = strtok_r(text, "\n", &rest); line; line = strtok_r(NULL, "\n", &rest))
        if (sscanf(line, " File \"%511[^\"]\", line %d in %127s", file, &number, function) == 3 &&
            strstr(file, getenv("COORD_FAULT_PACKAGE")) == file && count-- > 0)
            fprintf(site, " %s:%d:%s", strrchr(file, '/') + 1, number, function);
    free(text);
}

/* Numbers and checksums differ between runs, so each is printed as '#'. */
static void print_path(FILE *site, const char *path) {
    while (*path) {
        size_t varying = strspn(path, "0123456789abcdef");
        if (varying < 8)
            varying = strspn(path, "0123456789");
        fputc(varying ? '#' : *path, site);
        path += varying ? varying : 1;
    }
}

/* List a new site. Only the caller that deletes the control file succeeds. */
static int claim(const char *site) {
    FILE *sites = fopen(getenv("COORD_FAULT_SITES"), "a+e");
    char *line = NULL;
    size_t size;
    int is_new = 1;
    while (is_new && getline(&line, &size, sites) > 0)
        is_new = strcmp(line, site) != 0;
    is_new = is_new && !REAL(unlink)(getenv("COORD_FAULT_CONTROL"));
    if (is_new)
        fputs(site, sites);
    fclose(sites);
    free(line);
    return is_new;
}

/* The result is as for `fault`. */
static int fault_once(const char *call, int kind, int fd, const char *name) {
    struct order order;
    char *text;
    size_t size;
    int saved = errno, error = EIO, how = 1;
    if (!is_struck(fd, name, &order))
        return 0;
    if (!strcmp(order.mode, "once-short") && (kind & (READ | WRITE)))
        how = 2;
    else if (!strcmp(order.mode, "once-exhausted") && (kind & (OPEN | WRITE | ALLOCATE)))
        error = kind == OPEN ? EMFILE : ENOSPC;
    else if (strcmp(order.mode, "once-eio"))
        return 0;
    FILE *site = open_memstream(&text, &size);
    /* In one commit, LMDB writes its pages, and then its meta page with O_DSYNC. */
    fprintf(site, "%s%s ", call, kind == WRITE && (fcntl(fd, F_GETFL) & O_DSYNC) ? "+sync" : "");
    print_path(site, strstr(order.path, order.part));
    print_frames(site, order.number);
    fputc('\n', site);
    fclose(site);
    if (!strstr(text, getenv("COORD_FAULT_MATCH")) || !claim(text))
        how = 0;
    free(text);
    errno = how ? error : saved;
    return how;
}

#define FAIL_ONCE(function, parameters, arguments, kind, fd, name, failure)                 \
    function parameters {                                                                   \
        return fault_once(#function, kind, fd, name) ? failure : REAL(function) arguments;  \
    }
#define BY_PATH(function, parameters, arguments, kind) \
    int FAIL_ONCE(function, parameters, arguments, kind, AT_FDCWD, path, -1)

BY_PATH(mkdir, (const char *path, mode_t mode), (path, mode), ALLOCATE)
BY_PATH(rename, (const char *old, const char *path), (old, path), ALLOCATE)
BY_PATH(link, (const char *old, const char *path), (old, path), ALLOCATE)
BY_PATH(unlink, (const char *path), (path), OTHER)
BY_PATH(rmdir, (const char *path), (path), OTHER)
BY_PATH(truncate64, (const char *path, off64_t size), (path, size), OTHER)
BY_PATH(stat64, (const char *path, struct stat64 *out), (path, out), OTHER)
BY_PATH(lstat64, (const char *path, struct stat64 *out), (path, out), OTHER)
BY_PATH(statvfs64, (const char *path, struct statvfs64 *out), (path, out), OTHER)
DIR *FAIL_ONCE(opendir, (const char *path), (path), OPEN, AT_FDCWD, path, NULL)
int FAIL_ONCE(unlinkat, (int fd, const char *name, int how), (fd, name, how), OTHER, fd, name, -1)
int FAIL_ONCE(ftruncate, (int fd, off_t size), (fd, size), OTHER, fd, NULL, -1)
int FAIL_ONCE(ftruncate64, (int fd, off64_t size), (fd, size), OTHER, fd, NULL, -1)
int FAIL_ONCE(posix_fallocate64, (int fd, off64_t at, off64_t size), (fd, at, size),
              ALLOCATE, fd, NULL, errno)

#define MAPPING(function, offset)                                                     \
    void *function(void *to, size_t size, int access, int flags, int fd, offset at) { \
        if (fd >= 0 && fault_once("mmap", OTHER, fd, NULL))                           \
            return MAP_FAILED;                                                        \
        return REAL(function)(to, size, access, flags, fd, at);                       \
    }

MAPPING(mmap, off_t)
MAPPING(mmap64, off64_t)

#define OPENING(function)                                                                   \
    int function(const char *path, int flags, ...) {                                        \
        va_list rest;                                                                       \
        va_start(rest, flags);                                                              \
        mode_t mode = va_arg(rest, mode_t);                                                 \
        va_end(rest);                                                                       \
        if (fault_once("open", OPEN, AT_FDCWD, path))                                       \
            return -1;                                                                      \
        return REAL(function)(path, flags, mode);                                           \
    }

OPENING(open)
OPENING(open64)

static int is_unreadable(int fd) {
    struct order order;
    return is_struck(fd, NULL, &order) && !strcmp(order.mode, "eio-read") &&
           syscall(SYS_lseek, fd, 0, SEEK_CUR) >= order.number;
}

/* A short read returns at least one byte, because none would mean the end of the file. */
#define READING(function, parameters, arguments)           \
    ssize_t function parameters {                          \
        if (is_unreadable(fd))                             \
            return errno = EIO, -1;                        \
        int how = fault_once("read", READ, fd, NULL);      \
        size -= how ? size / 2 : 0;                        \
        return how == 1 ? -1 : REAL(function) arguments;   \
    }

READING(read, (int fd, void *data, size_t size), (fd, data, size))
READING(pread, (int fd, void *data, size_t size, off_t at), (fd, data, size, at))
READING(pread64, (int fd, void *data, size_t size, off64_t at), (fd, data, size, at))

/* --- writes and syncs ------------------------------------------------------------------------- */

/* 0: go on; 1: fail, errno says how; 2: transfer half. */
static int fault(int fd, int kind) {
    struct order order;
    int flags;
    if (!is_struck(fd, NULL, &order))
        return 0;
    if (!strncmp(order.mode, "once-", 5))
        return fault_once(kind == SYNC ? "sync" : "write", kind, fd, NULL);
    flags = fcntl(fd, F_GETFL);
    if (kind == WRITE && flags >= 0 && (flags & O_DSYNC))
        kind |= SYNC;
    if ((kind & SYNC) && !strcmp(order.mode, "slow"))
        usleep(1000 * order.number);
    while ((kind & SYNC) && !strcmp(order.mode, "stuck")) {
        usleep(20000);
        if (!is_struck(fd, NULL, &order))
            return 0;
    }
    if (((kind & SYNC) && !strcmp(order.mode, "eio-sync")) ||
        ((kind & WRITE) && !strcmp(order.mode, "eio-write"))) {
        errno = EIO;
        return 1;
    }
    if ((kind & WRITE) && (!strcmp(order.mode, "enospc") || !strcmp(order.mode, "short"))) {
        errno = ENOSPC;
        return strcmp(order.mode, "short") ? 1 : 2;
    }
    return 0;
}

int fsync(int fd) {
    return fault(fd, SYNC) ? -1 : REAL(fsync)(fd);
}

int fdatasync(int fd) {
    return fault(fd, SYNC) ? -1 : REAL(fdatasync)(fd);
}

/* Half of a write, in whole sectors: what a disk that fills up takes. */
static size_t half(size_t size) {
    return size / 2 / 512 * 512;
}

ssize_t write(int fd, const void *data, size_t size) {
    if (fd == STACK_FD && stack)
        return fwrite(data, 1, size, stack);
    int how = fault(fd, WRITE);
    if (how == 1 || (how == 2 && !half(size)))
        return -1;
    return REAL(write)(fd, data, how ? half(size) : size);
}

ssize_t pwrite(int fd, const void *data, size_t size, off_t at) {
    int how = fault(fd, WRITE);
    if (how == 1 || (how == 2 && !half(size)))
        return -1;
    return REAL(pwrite)(fd, data, how ? half(size) : size, at);
}

ssize_t pwrite64(int fd, const void *data, size_t size, off64_t at) {
    int how = fault(fd, WRITE);
    if (how == 1 || (how == 2 && !half(size)))
        return -1;
    return REAL(pwrite64)(fd, data, how ? half(size) : size, at);
}

ssize_t writev(int fd, const struct iovec *pieces, int count) {
    int how = fault(fd, WRITE);
    if (how == 1 || (how == 2 && count < 2))
        return -1;
    return REAL(writev)(fd, pieces, how ? count / 2 : count);
}

ssize_t pwritev(int fd, const struct iovec *pieces, int count, off_t at) {
    int how = fault(fd, WRITE);
    if (how == 1 || (how == 2 && count < 2))
        return -1;
    return REAL(pwritev)(fd, pieces, how ? count / 2 : count, at);
}

/* --- asynchronous writes ---------------------------------------------------------------------- *
 *
 * libc has no function for them, so whoever makes them calls `syscall`. One that is struck waits in
 * a thread for what the disk does to it, and only then reaches the kernel, which reports its end.
 * The caller makes one at a time, and leaves its block alone until then. */

static struct {
    long context;
    struct iocb *block;
    int error; /* what its end is to say; 0: the truth */
} late;

static void *submit_late(void *nothing) {
    struct iocb *block = late.block;
    int how = fault(block->aio_fildes, WRITE);
    if (how)
        block->aio_nbytes = how == 2 ? half(block->aio_nbytes) : 0;
    if (how == 1 || (!how && fault(block->aio_fildes, SYNC)))
        late.error = errno;
    if (REAL(syscall)(SYS_io_submit, late.context, 1L, &block) != 1)
        abort();
    return nothing;
}

static long submit(long context, struct iocb *block) {
    struct order order;
    pthread_t thread;
    late.context = context;
    late.block = block;
    late.error = 0;
    if (!is_struck(block->aio_fildes, NULL, &order))
        return REAL(syscall)(SYS_io_submit, context, 1L, &block);
    if (pthread_create(&thread, NULL, submit_late, NULL) || pthread_detach(thread))
        abort();
    return 1;
}

static long fetch(long context, struct io_event *event) {
    long done = REAL(syscall)(SYS_io_getevents, context, 1L, 1L, event, NULL);
    if (done == 1 && late.error)
        event->res = -late.error;
    return done;
}

long syscall(long number, ...) {
    long a[6];
    va_list arguments;
    va_start(arguments, number);
    for (int i = 0; i < 6; i++)
        a[i] = va_arg(arguments, long);
    va_end(arguments);
    if (number == SYS_io_submit)
        return submit(a[0], *(struct iocb **)a[2]);
    if (number == SYS_io_getevents)
        return fetch(a[0], (struct io_event *)a[3]);
    return REAL(syscall)(number, a[0], a[1], a[2], a[3], a[4], a[5]);
}
