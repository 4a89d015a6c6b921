//! [`preload`]: a few lines of C that a program runs in place of a function of its C library.
//!
//! For what `strace` cannot do: it says that a call has done something, but then nothing was done.

use crate::{Ability, Lack};
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

/// Each write to a file takes the first half of what it is given, and says so. The first one leaves
/// a line on standard error.
pub const SHORT_WRITES: &str = r#"
#include <sys/syscall.h>
#include <unistd.h>

long pwrite64(int file, const void *bytes, unsigned long len, long at) {
  static int told;
  if (!told++) write(2, "short writes\n", 13);
  return syscall(SYS_pwrite64, file, bytes, len / 2 + len % 2, at);
}
"#;

/// Every file system reports 1 MiB free out of 4 MiB. The small total limits a node's reserve file.
pub const LITTLE_SPACE: &str = r#"
#include <sys/statvfs.h>

int statvfs(const char *path, struct statvfs *space) {
  *space = (struct statvfs){.f_frsize = 4096, .f_blocks = 1024, .f_bavail = 256};
  return 0;
}
"#;

/// Who looks at the free space does not come back from the second look. That leaves a line on
/// standard error.
pub const HANGING_SPACE: &str = r#"
#include <sys/statvfs.h>
#include <unistd.h>

int statvfs(const char *path, struct statvfs *space) {
  static int looks;
  *space = (struct statvfs){.f_frsize = 4096, .f_blocks = 1 << 25, .f_bavail = 1 << 24};
  if (looks++) {
    write(2, "hangs\n", 6);
    sleep(60);
  }
  return 0;
}
"#;

/// The clock of the wall is ahead by the seconds in the file `$WALL_CLOCK`, if there is one, and
/// the one that goes on while the machine is suspended by those in `$BOOT_CLOCK`.
pub const CLOCKS: &str = r#"
#include <fcntl.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *now) {
  int failed = syscall(SYS_clock_gettime, clock, now);
  const char *ahead = getenv(
      clock == CLOCK_REALTIME ? "WALL_CLOCK" : clock == CLOCK_BOOTTIME ? "BOOT_CLOCK" : "");
  int file = ahead ? open(ahead, O_RDONLY) : -1;
  char seconds[32] = "";
  if (file >= 0) {
    if (read(file, seconds, sizeof seconds - 1) > 0) now->tv_sec += atol(seconds);
    close(file);
  }
  return failed;
}
"#;

/// The node's clock advances by at most 400 ms between two readings. So the node does not notice
/// that the machine has stalled.
pub const STEADY_CLOCK: &str = r#"
#include <pthread.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *now) {
  static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
  static long long last, hidden;
  const long long second = 1000000000, most = 400000000;
  if (clock != CLOCK_BOOTTIME) return syscall(SYS_clock_gettime, clock, now);
  pthread_mutex_lock(&lock);
  int failed = syscall(SYS_clock_gettime, clock, now);
  long long real = now->tv_sec * second + now->tv_nsec;
  if (last && real - last > most) hidden += real - last - most;
  last = real;
  *now = (struct timespec){(real - hidden) / second, (real - hidden) % second};
  pthread_mutex_unlock(&lock);
  return failed;
}
"#;

/// Compiles `source` into `dir`; returns the word with which `env` loads it into a program. `Err`
/// says why it cannot be done here.
pub fn preload(dir: &Path, source: &str) -> Result<String, Lack> {
    let library = dir.join(format!("preload-{}.so", super::unique()));
    let mut cc = Command::new("cc")
        .args(["-shared", "-fPIC", "-x", "c", "-", "-o"])
        .arg(&library)
        .stdin(Stdio::piped())
        .spawn()
        .map_err(|e| Ability::Package("gcc").lacking(e))?;
    let sent = cc.stdin.take().expect("piped").write_all(source.as_bytes());
    let ended = cc.wait().expect("our child");
    if sent.is_err() || !ended.success() {
        return Err(Ability::Package("libc6-dev").lacking(format!("cc: {ended}")));
    }
    Ok(format!("LD_PRELOAD={}", library.display()))
}
