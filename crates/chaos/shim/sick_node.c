/* Preloaded into a node: makes some of its calls hang, take long or fail.
 *
 * CRIBWORK_CHAOS_SICK names a control file of one byte, which selects the fault. The file is mapped, so that
 * a node without free file descriptors still sees the fault end. CRIBWORK_CHAOS_DATA names the data directory.
 *
 * Nothing here allocates, because jemalloc calls some of these functions while it holds its locks. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

/* The same bytes as in system/sick.rs and tests/clients/harness/sick.py. */
enum {
  WELL = '-',
  WRITES_HANG = 'w',
  SYNCS_HANG = 's',
  READS_HANG = 'r',
  DISK_SLOW = 'd',
  DISK_BUSY = 'b',
  COMPACTIONS_HANG = 'c',
  WORKER_HANGS = 't',
  CLOCK_FAILS = 'p',
  DIES_IN_INGESTION = 'k',
};

#define SLOW_US 500000
#define BUSY_US 200000
#define POLL_US 20000

static const volatile char *control;
static const char *data;
static int (*real_gettime)(clockid_t, struct timespec *);
/* Set by the one thread that WORKER_HANGS or CLOCK_FAILS hits. */
static atomic_flag chosen = ATOMIC_FLAG_INIT;

__attribute__((constructor)) static void set_up(void) {
  const char *path = getenv("CRIBWORK_CHAOS_SICK");
  real_gettime = dlsym(RTLD_NEXT, "clock_gettime");
  data = getenv("CRIBWORK_CHAOS_DATA");
  int file = path && data ? open(path, O_RDONLY | O_CLOEXEC) : -1;
  if (file < 0) return;
  void *mapped = mmap(NULL, 1, PROT_READ, MAP_SHARED, file, 0);
  if (mapped != MAP_FAILED) control = mapped;
  close(file);
}

static char fault(void) { return control ? *control : WELL; }

static void hang(char during) {
  while (fault() == during) usleep(POLL_US);
}

static int is_thread(const char *prefix) {
  char name[17] = {0};
  return prctl(PR_GET_NAME, name) == 0 && strncmp(name, prefix, strlen(prefix)) == 0;
}

/* Whether `fd` is in the data directory, and its name ends in `ending`. */
static int is_data(int fd, const char *ending) {
  char name[32], path[PATH_MAX];
  snprintf(name, sizeof name, "/proc/self/fd/%d", fd);
  ssize_t length = readlink(name, path, sizeof path), head = strlen(data), tail = strlen(ending);
  return length >= head + tail && memcmp(path, data, head) == 0 &&
         memcmp(path + length - tail, ending, tail) == 0;
}

/* Precedes a call on a file. `hangs` is the fault that blocks this kind of call. */
static void disk_call(int fd, char hangs) {
  char now = fault();
  if (now == hangs && is_data(fd, "")) hang(now);
  if (now == DISK_SLOW && is_data(fd, "")) usleep(SLOW_US);
  if (now == DISK_BUSY && hangs != WRITES_HANG && is_data(fd, "")) usleep(BUSY_US);
  /* Only tables: a compaction writes RocksDB's manifest and LOG under locks that other threads need. */
  if (now == COMPACTIONS_HANG && hangs == WRITES_HANG && is_thread("rocksdb:low") && is_data(fd, ".sst")) {
    hang(now);
  }
}

/* The main thread has the same name as the workers. */
static void socket_call(void) {
  if (fault() != WORKER_HANGS || !is_thread("cribwork") || syscall(SYS_gettid) == getpid()) return;
  if (!atomic_flag_test_and_set(&chosen)) hang(WORKER_HANGS);
}

int fsync(int fd) {
  disk_call(fd, SYNCS_HANG);
  return syscall(SYS_fsync, fd);
}

int fdatasync(int fd) {
  disk_call(fd, SYNCS_HANG);
  return syscall(SYS_fdatasync, fd);
}

ssize_t write(int fd, const void *bytes, size_t count) {
  disk_call(fd, WRITES_HANG);
  return syscall(SYS_write, fd, bytes, count);
}

ssize_t pwrite(int fd, const void *bytes, size_t count, off_t offset) {
  disk_call(fd, WRITES_HANG);
  return syscall(SYS_pwrite64, fd, bytes, count, offset);
}

ssize_t pwrite64(int fd, const void *bytes, size_t count, off64_t offset) {
  return pwrite(fd, bytes, count, offset);
}

ssize_t read(int fd, void *bytes, size_t count) {
  disk_call(fd, READS_HANG);
  return syscall(SYS_read, fd, bytes, count);
}

ssize_t pread(int fd, void *bytes, size_t count, off_t offset) {
  disk_call(fd, READS_HANG);
  return syscall(SYS_pread64, fd, bytes, count, offset);
}

ssize_t pread64(int fd, void *bytes, size_t count, off64_t offset) {
  return pread(fd, bytes, count, offset);
}

/* RocksDB links each file that it ingests. At the second link, a snapshot is half installed. */
int link(const char *from, const char *to) {
  static atomic_int links;
  if (fault() == DIES_IN_INGESTION && atomic_fetch_add(&links, 1) == 1) raise(SIGKILL);
  return syscall(SYS_linkat, AT_FDCWD, from, AT_FDCWD, to, 0);
}

ssize_t writev(int fd, const struct iovec *parts, int count) {
  socket_call();
  return syscall(SYS_writev, fd, parts, count);
}

ssize_t send(int fd, const void *bytes, size_t count, int flags) {
  socket_call();
  return syscall(SYS_sendto, fd, bytes, count, flags, NULL, 0);
}

ssize_t recv(int fd, void *bytes, size_t count, int flags) {
  socket_call();
  return syscall(SYS_recvfrom, fd, bytes, count, flags, NULL, NULL);
}

/* Rust's standard library panics if this fails. It reads CLOCK_MONOTONIC, and jemalloc another clock. */
int clock_gettime(clockid_t clock, struct timespec *now) {
  if (fault() == CLOCK_FAILS && clock == CLOCK_MONOTONIC && is_thread("liveness") &&
      !atomic_flag_test_and_set(&chosen)) {
    errno = EINVAL;
    return -1;
  }
  return real_gettime ? real_gettime(clock, now) : syscall(SYS_clock_gettime, clock, now);
}
