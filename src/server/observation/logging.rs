//! The process log on stderr. Its filter can change while the daemon runs, no place in the source
//! can flood it, and no request waits for it.
//!
//! Each line reports one event: `area: what happened key=value key="a value of several words"`. The
//! text of an event is constant, so that it can be searched for, and the fields have the details.
//! No line contains a key or a value from the database. `tests/layering.rs` checks every log call
//! in the source.
//!
//! Each log call in the source writes at most [`LINES`] lines in [`WINDOW_NS`]. The number of
//! suppressed lines is logged before the next line of any call. `debug` and `trace` are not
//! limited.
//!
//! A separate thread writes the lines ([`Lines`]), because stderr can block for any length of time:
//! a stopped terminal, a pipe without a reader, or a file on a busy disk.

use super::log_outputs::Outputs;
use crate::config::Config;
use beachdb_base::{Nanos, RegionId};
use beachdb_env::os::{self, OsJobs};
use beachdb_env::{Clock, JobOutput, Jobs, Lane};
use beachdb_proto::text::without_controls;
use env_logger::{Target, WriteStyle};
use log::{Level, Log, Metadata, Record};
use std::borrow::Cow;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt::Arguments;
use std::io::{self, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

/// Lines of one place that are written in a window.
const LINES: u64 = 20;
/// The length of a window. It begins with the first line of a log call.
const WINDOW_NS: u64 = 10_000_000_000;
/// Lines that wait for stderr. If the buffer is full, the next line waits until half of the lines
/// are written, for at most [`PATIENCE`]. After that it is dropped, as are all further lines until
/// half of them are written.
const WAITING_LINES: usize = 1_024;
/// The longest time that a line waits for space in the buffer.
const PATIENCE: Duration = Duration::from_millis(100);
/// The longest time that the end of the process waits for the last lines to be written.
const LAST_LINES: Duration = Duration::from_secs(2);

/// The longest time that the loop waits for stderr to take the log, and for stdout to take a line.
const STDOUT_PATIENCE: Duration = Duration::from_millis(100);

thread_local! {
    static REGION: Cell<Option<RegionId>> = const { Cell::new(None) };
}

/// From now on, the lines of this thread name the region whose loop it runs.
pub(crate) fn tag_thread(region: RegionId) {
    REGION.set(Some(region));
}

/// The value of a field, in quotes if it needs them.
pub(crate) fn field_value(text: &str) -> String {
    if text.contains([' ', '"']) { format!("{text:?}") } else { text.to_owned() }
}

/// Prints a line on stdout. The node keeps serving if stdout is closed or blocked. In the latter
/// case, a thread waits for it.
pub(crate) fn print_line(line: String) {
    let print = move || {
        // A reader of this line may look at the log next. The flush is in this thread, because one
        // blocked terminal may serve both streams.
        log::logger().flush();
        let mut out = io::stdout().lock();
        if let Err(e) = writeln!(out, "{line}").and_then(|()| out.flush()) {
            log::warn!("start: cannot write to stdout line={line:?} error={:?}", e.to_string());
        }
    };
    os::within(STDOUT_PATIENCE, print);
}

/// The log. Clones are the same one.
#[derive(Clone)]
pub struct Logging(Arc<Shared>);

struct Shared {
    clock: Arc<dyn Clock>,
    lines: Lines,
    logger: RwLock<env_logger::Logger>,
    repeats: Mutex<Repeats>,
}

impl Logging {
    /// Installs the log of the process, with the filter and the destinations in the settings.
    ///
    /// # Errors
    /// There is one already.
    pub fn start(config: &Config, clock: Arc<dyn Clock>) -> Result<Self, log::SetLoggerError> {
        let filter = &config.log();
        let logging = Self::new(filter, clock, Outputs::of(config));
        log::set_boxed_logger(Box::new(logging.clone()))?;
        logging.set_filter(filter);
        log::info!("start: beachd version={:?}", beachdb_version::TEXT);
        Ok(logging)
    }

    /// A log that receives no lines. A server uses it if it does not own its process.
    pub(crate) fn unused(clock: Arc<dyn Clock>) -> Self {
        Self::new("off", clock, Outputs::default())
    }

    fn new(filter: &str, clock: Arc<dyn Clock>, outputs: Outputs) -> Self {
        let jobs = Arc::new(OsJobs::new(Arc::clone(&clock), Arc::new(|| {})));
        let lines = Lines { outputs: Arc::new(outputs), ..Lines::new(jobs, Arc::clone(&clock)) };
        let logger = RwLock::new(logger(filter, &lines));
        Self(Arc::new(Shared { clock, lines, logger, repeats: Mutex::default() }))
    }

    /// Replaces the filter. The settings must have accepted it.
    pub(crate) fn set_filter(&self, filter: &str) {
        let logger = logger(filter, &self.0.lines);
        let most = logger.filter();
        *self.0.logger.write().unwrap_or_else(PoisonError::into_inner) = logger;
        log::set_max_level(most);
    }

    fn repeats<T>(&self, note: impl FnOnce(&mut Repeats, Nanos) -> T) -> T {
        let now = self.0.clock.now();
        note(&mut self.0.repeats.lock().unwrap_or_else(PoisonError::into_inner), now)
    }
}

/// The module as users name it in a filter and read it in the log: `beachdb::engine` for the crate
/// `beachdb_engine`.
fn public_module(target: &str) -> Cow<'_, str> {
    match target.strip_prefix("beachdb_") {
        Some(rest) => format!("beachdb::{rest}").into(),
        None => target.into(),
    }
}

impl Log for Logging {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        let target = public_module(metadata.target());
        let metadata = Metadata::builder().level(metadata.level()).target(&target).build();
        self.0.logger.read().unwrap_or_else(PoisonError::into_inner).enabled(&metadata)
    }

    fn log(&self, record: &Record<'_>) {
        let target = public_module(record.target());
        let record = &Record::builder()
            .args(*record.args())
            .level(record.level())
            .target(&target)
            .module_path_static(record.module_path_static())
            .line(record.line())
            .build();
        let logger = self.0.logger.read().unwrap_or_else(PoisonError::into_inner);
        if !logger.matches(record) {
            return;
        }
        let (is_written, over) = self.repeats(|repeats, now| {
            let over = repeats.over(now);
            let place = Place::of(record).filter(|_| record.level() <= Level::Info);
            (place.is_none_or(|place| repeats.note(now, place, record)), over)
        });

        let write = |level: Level, target: &str, line: Arguments<'_>| {
            logger.log(&Record::builder().level(level).target(target).args(line).build());
        };
        for (place, Window { level, lines, last, .. }) in over {
            let more = lines - LINES;
            let seconds = WINDOW_NS / 1_000_000_000;
            let line = format_args!(
                "logging: suppressed similar lines lines={more} seconds={seconds} like={last:?}"
            );
            write(level, &public_module(place.module), line);
        }
        let lost = self.0.lines.take_lost();
        if lost > 0 {
            let line = format_args!("logging: stderr was blocked, lines were dropped lines={lost}");
            write(Level::Warn, &public_module(module_path!()), line);
        }

        if !is_written {
            return;
        }

        // Clients choose names, which must not change the terminal that shows the log.
        let text = record.args().to_string();
        let text = without_controls(&text);
        match REGION.get() {
            None => write(record.level(), record.target(), format_args!("{text}")),
            Some(region) => {
                let line = format_args!("{text} in_region={region}");
                write(record.level(), record.target(), line);
            }
        }
    }

    /// Waits until all lines are written, for `LAST_LINES` at most.
    fn flush(&self) {
        self.0.lines.wait_until(0, LAST_LINES);
    }
}

/// Lines on their way to stderr, each a job.
#[derive(Clone)]
struct Lines {
    jobs: Arc<dyn Jobs>,
    clock: Arc<dyn Clock>,
    /// A wait for space has timed out, and more than half of the lines are still waiting.
    is_stuck: bool,
    lost: Arc<AtomicU64>,
    outputs: Arc<Outputs>,
}

impl Lines {
    /// The caller must not use `jobs` for anything else.
    fn new(jobs: Arc<dyn Jobs>, clock: Arc<dyn Clock>) -> Self {
        Self { jobs, clock, is_stuck: false, lost: Arc::default(), outputs: Arc::default() }
    }

    fn waiting(&self) -> usize {
        self.jobs.poll(&mut Vec::new());
        self.jobs.outstanding()
    }

    /// Waits until at most `most` lines are waiting. Returns false after a timeout.
    fn wait_until(&self, most: usize, patience: Duration) -> bool {
        let until = self.clock.now().plus(patience.as_nanos() as u64);
        while self.waiting() > most {
            let left = until.since(self.clock.now());
            if left == 0 {
                return false;
            }
            self.jobs.wait(Duration::from_nanos(left));
        }
        true
    }

    /// Returns the number of dropped lines and resets it. Returns 0 while the buffer has no space
    /// to report them.
    fn take_lost(&self) -> u64 {
        let may_report =
            self.lost.load(Ordering::Relaxed) > 0 && self.waiting() <= WAITING_LINES / 2;
        if may_report { self.lost.swap(0, Ordering::Relaxed) } else { 0 }
    }
}

impl Write for Lines {
    /// Takes a whole line, or loses it.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let waiting = self.waiting();
        if waiting <= WAITING_LINES / 2 {
            self.is_stuck = false;
        } else if waiting >= WAITING_LINES && !self.is_stuck {
            self.is_stuck = !self.wait_until(WAITING_LINES / 2, PATIENCE);
        }
        if self.is_stuck {
            self.lost.fetch_add(1, Ordering::Relaxed);
        } else {
            let text = String::from_utf8_lossy(line).into_owned();
            let outputs = Arc::clone(&self.outputs);
            let write = move || -> JobOutput {
                outputs.write(text);
                Box::new(())
            };
            self.jobs.submit(Lane::Maintenance, Box::new(write));
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A place in the source that logs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Place {
    module: &'static str,
    line: u32,
}

impl Place {
    fn of(record: &Record<'_>) -> Option<Self> {
        Some(Self { module: record.module_path_static()?, line: record.line()? })
    }
}

/// What each place has logged in its window. There are as many places as calls in the source.
#[derive(Debug, Default)]
struct Repeats(BTreeMap<Place, Window>);

#[derive(Debug)]
struct Window {
    began: Nanos,
    lines: u64,
    level: Level,
    /// The last line that was written before others were suppressed.
    last: String,
}

impl Repeats {
    /// Whether one more line of this place is written.
    fn note(&mut self, now: Nanos, place: Place, record: &Record<'_>) -> bool {
        let first = Window { began: now, lines: 0, level: record.level(), last: String::new() };
        let window = self.0.entry(place).or_insert(first);
        window.lines += 1;
        if window.lines == LINES {
            window.last = record.args().to_string();
        }
        window.lines <= LINES
    }

    /// The windows that are over, and in which lines were suppressed.
    fn over(&mut self, now: Nanos) -> Vec<(Place, Window)> {
        let over = self.0.extract_if(.., |_, window| now.since(window.began) >= WINDOW_NS);
        over.filter(|(_, window)| window.lines > LINES).collect()
    }
}

fn logger(filter: &str, lines: &Lines) -> env_logger::Logger {
    // `env_logger` cannot tell whether our writer supports colors.
    let knows_colors = std::env::var_os("TERM").is_some_and(|term| term != "dumb")
        && std::env::var_os("NO_COLOR").is_none();
    let has_colors = knows_colors && lines.outputs.is_terminal();
    env_logger::Builder::new()
        .parse_filters(filter)
        .format_timestamp_millis()
        .target(Target::Pipe(Box::new(lines.clone())))
        .write_style(if has_colors { WriteStyle::Always } else { WriteStyle::Never })
        .build()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_filter_decides_what_is_logged_and_can_change() {
        let logging = Logging::new("warn", beachdb_env::sim::env(1).0.clock, Outputs::default());
        let debug = Metadata::builder().level(Level::Debug).target("beachdb").build();
        assert!(!logging.enabled(&debug));
        *logging.0.logger.write().unwrap() = logger("warn,beachdb=debug", &logging.0.lines);
        assert!(logging.enabled(&debug));
    }

    #[test]
    fn a_module_is_named_as_part_of_beachdb() {
        assert_eq!(public_module("beachdb_raft::core"), "beachdb::raft::core");
        assert_eq!(public_module("mio"), "mio");
        let logging = Logging::new(
            "warn,beachdb::raft=debug",
            beachdb_env::sim::env(1).0.clock,
            Outputs::default(),
        );
        let of = |target| Metadata::builder().level(Level::Debug).target(target).build();
        assert!(logging.enabled(&of("beachdb_raft::core")));
        assert!(!logging.enabled(&of("beachdb_engine")));
    }

    /// A blocked stderr delays the server for at most `PATIENCE`. Further lines are dropped and
    /// counted.
    #[test]
    fn nobody_waits_for_a_stderr_that_takes_nothing() {
        let (env, sim) = beachdb_env::sim::env(1);
        let mut lines = Lines::new(env.jobs, env.clock);
        sim.jobs.hold(Lane::Maintenance, true);
        for _ in 0..WAITING_LINES + 7 {
            lines.write_all(b"a line\n").unwrap();
        }
        assert_eq!((sim.jobs.queued(Lane::Maintenance), lines.take_lost()), (WAITING_LINES, 0));
        assert!(sim.clock.now() <= Nanos(PATIENCE.as_nanos() as u64), "only the first one waits");
        sim.jobs.abandon();
        assert_eq!(lines.take_lost(), 7);
    }

    /// A slow stderr delays the server once, not for each line.
    #[test]
    fn nobody_waits_for_each_line_of_a_slow_stderr() {
        let (env, sim) = beachdb_env::sim::env(1);
        let mut lines = Lines::new(env.jobs, env.clock);
        sim.jobs.hold(Lane::Maintenance, true);
        for _ in 0..WAITING_LINES {
            assert_eq!(lines.write(b"").unwrap(), 0);
        }
        for _ in 0..10 {
            // One line is written for every two that are logged.
            sim.jobs.run_lane(Lane::Maintenance);
            assert_eq!((lines.write(b"").unwrap(), lines.write(b"").unwrap()), (0, 0));
        }
        assert!(sim.clock.now() <= Nanos(PATIENCE.as_nanos() as u64), "only one of them waits");
    }

    /// The process waits at most two seconds for its last lines, even if a slow stderr still
    /// accepts some.
    #[test]
    fn the_last_lines_of_a_slow_stderr_hold_up_the_end_for_two_seconds() {
        let (env, sim) = beachdb_env::sim::env(1);
        let lines = Lines::new(env.jobs, Arc::clone(&env.clock));
        for _ in 0..100 {
            let clock = sim.clock.clone();
            let slow = move || -> JobOutput {
                clock.advance(1_000_000_000);
                Box::new(())
            };
            lines.jobs.submit(Lane::Maintenance, Box::new(slow));
        }
        let logger = RwLock::new(logger("off", &lines));
        let shared = Shared { clock: env.clock, lines, logger, repeats: Mutex::default() };
        Logging(Arc::new(shared)).flush();
        assert_eq!(sim.clock.now(), Nanos(LAST_LINES.as_nanos() as u64));
    }

    #[test]
    fn one_place_writes_so_many_lines_and_then_how_many_more_there_were() {
        let mut repeats = Repeats::default();
        let busy = Place { module: "a", line: 7 };
        let quiet = Place { module: "a", line: 9 };
        let at = |s: u64| Nanos(s * 1_000_000_000);
        let record = &Record::builder().args(format_args!("disk: slow")).build();
        let said = (0..332).filter(|_| repeats.note(at(1), busy, record)).count();
        assert_eq!(said as u64, LINES);
        assert!(repeats.note(at(2), quiet, record), "another place is not held back");
        assert!(repeats.over(at(10)).is_empty());
        let [(place, window)] = &repeats.over(at(11))[..] else { panic!("one window") };
        assert_eq!((*place, window.lines, &window.last[..]), (busy, 332, "disk: slow"));
        assert!(repeats.note(at(11), busy, record), "a new window");
        assert!(repeats.over(at(30)).is_empty(), "nothing was held back");
        assert!(repeats.0.is_empty());
    }
}
