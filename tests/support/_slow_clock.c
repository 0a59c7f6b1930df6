// A library for LD_PRELOAD that slows down the clocks of QEMU, and of no other program.
// slow_clock.ts defines FACTOR, and ORIGIN_NS: when the slow clock equals the real one, in ns since 1970.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <poll.h>
#include <string.h>
#include <sys/time.h>
#include <time.h>

#define SECOND_NS 1000000000LL

static long long factor(void) {
  static long long known;
  if (!known) known = strncmp(program_invocation_short_name, "qemu-system", 11) == 0 ? FACTOR : 1;
  return known;
}

static long long to_ns(const struct timespec *value) {
  return value->tv_sec * SECOND_NS + value->tv_nsec;
}

static struct timespec from_ns(long long ns) {
  return (struct timespec){ns / SECOND_NS, ns % SECOND_NS};
}

// The timers of a machine follow CLOCK_MONOTONIC, and its hardware clock follows CLOCK_REALTIME.
int clock_gettime(clockid_t id, struct timespec *now) {
  static __typeof__(clock_gettime) *real;
  if (!real) real = dlsym(RTLD_NEXT, "clock_gettime");
  int result = real(id, now);
  if (result != 0 || (id != CLOCK_MONOTONIC && id != CLOCK_REALTIME)) return result;
  long long origin = id == CLOCK_REALTIME ? ORIGIN_NS : 0;
  *now = from_ns(origin + (to_ns(now) - origin) / factor());
  return 0;
}

int gettimeofday(struct timeval *restrict now, void *restrict zone) {
  struct timespec exact;
  int result = clock_gettime(CLOCK_REALTIME, &exact);
  *now = (struct timeval){exact.tv_sec, exact.tv_nsec / 1000};
  return result;
}

// QEMU waits here for its next timer. With the unchanged timeout it would wake up many times too early.
int ppoll(struct pollfd *fds, nfds_t count, const struct timespec *timeout, const sigset_t *mask) {
  static __typeof__(ppoll) *real;
  if (!real) real = dlsym(RTLD_NEXT, "ppoll");
  // A longer timeout could overflow, and one early wake-up per day does no harm.
  if (!timeout || timeout->tv_sec > 86400) return real(fds, count, timeout, mask);
  struct timespec longer = from_ns(to_ns(timeout) * factor());
  return real(fds, count, &longer, mask);
}
