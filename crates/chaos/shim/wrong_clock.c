/* Preloaded into a node: its wall clock is off by the seconds in the file that CRIBWORK_CHAOS_CLOCK names.
 *
 * Nothing here allocates, because jemalloc calls these functions while it holds its locks. That also rules
 * libfaketime out: it deadlocks with jemalloc before main(). */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

/* A deadline above this is by the wall clock: no monotonic clock has run for 30 years. */
#define WALL_MIN_S 1000000000L

static int (*real_gettime)(clockid_t, struct timespec *);

__attribute__((constructor)) static void find_real(void) {
  real_gettime = dlsym(RTLD_NEXT, "clock_gettime");
}

static int true_time(clockid_t clock, struct timespec *now) {
  return real_gettime ? real_gettime(clock, now) : syscall(SYS_clock_gettime, clock, now);
}

/* The file is read ten times a second at most. */
static long offset_s(void) {
  static _Atomic long offset, read_at = -1;
  struct timespec now;
  true_time(CLOCK_MONOTONIC, &now);
  long tenth = now.tv_sec * 10 + now.tv_nsec / 100000000;
  if (read_at != tenth) {
    const char *path = getenv("CRIBWORK_CHAOS_CLOCK");
    char text[32] = {0};
    int saved = errno, file = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    if (file >= 0) {
      if (read(file, text, sizeof text - 1) > 0) offset = atol(text);
      close(file);
    }
    read_at = tenth;
    errno = saved;
  }
  return offset;
}

int clock_gettime(clockid_t clock, struct timespec *now) {
  int result = true_time(clock, now);
  if (result == 0 && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) now->tv_sec += offset_s();
  return result;
}

int gettimeofday(struct timeval *now, void *zone) {
  struct timespec exact;
  (void)zone;
  clock_gettime(CLOCK_REALTIME, &exact);
  *now = (struct timeval){exact.tv_sec, exact.tv_nsec / 1000};
  return 0;
}

time_t time(time_t *out) {
  struct timespec now;
  clock_gettime(CLOCK_REALTIME, &now);
  if (out) *out = now.tv_sec;
  return now.tv_sec;
}

/* The kernel compares a deadline with the true clock. */
int pthread_cond_timedwait(pthread_cond_t *condition, pthread_mutex_t *mutex, const struct timespec *deadline) {
  struct timespec until = *deadline;
  if (until.tv_sec <= WALL_MIN_S) return pthread_cond_clockwait(condition, mutex, CLOCK_MONOTONIC, &until);
  until.tv_sec -= offset_s();
  return pthread_cond_clockwait(condition, mutex, CLOCK_REALTIME, &until);
}
