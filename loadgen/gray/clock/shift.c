// A library for LD_PRELOAD that shifts the clocks of one process. CLOCK_FILE holds two 64-bit
// numbers of seconds: the shift of the wall clock, and the shift of the boot clock.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <time.h>

static int (*real_gettime)(clockid_t, struct timespec *);
static volatile struct { int64_t wall, boot; } *shift;

__attribute__((constructor)) static void map_clock_file(void) {
  real_gettime = dlsym(RTLD_NEXT, "clock_gettime");
  shift = mmap(0, sizeof *shift, PROT_READ, MAP_SHARED, open(getenv("CLOCK_FILE"), O_RDONLY), 0);
  if (shift == MAP_FAILED) abort();
}

int clock_gettime(clockid_t clock, struct timespec *time) {
  int result = real_gettime(clock, time);
  if (clock == CLOCK_REALTIME) time->tv_sec += shift->wall;
  if (clock == CLOCK_BOOTTIME) time->tv_sec += shift->boot;
  return result;
}
