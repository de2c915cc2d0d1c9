/* Preloaded before libfaketime, which allocates when it is called. jemalloc makes the two calls below while it
 * holds its locks, so through libfaketime they deadlock before main(). Neither needs a fake clock. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <pthread.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *time) {
  static int (*next)(clockid_t, struct timespec *);
  if (clock != CLOCK_REALTIME && clock != CLOCK_REALTIME_COARSE) return syscall(SYS_clock_gettime, clock, time);
  if (next == NULL) next = dlsym(RTLD_NEXT, "clock_gettime");
  return next(clock, time);
}

int pthread_cond_init(pthread_cond_t *condition, const pthread_condattr_t *attributes) {
  static int (*next)(pthread_cond_t *, const pthread_condattr_t *);
  if (attributes == NULL) {
    *condition = (pthread_cond_t)PTHREAD_COND_INITIALIZER;
    return 0;
  }
  if (next == NULL) next = dlsym(RTLD_NEXT, "pthread_cond_init");
  return next(condition, attributes);
}
