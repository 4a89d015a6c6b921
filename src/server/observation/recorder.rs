//! [`Dumper`]: exports the events of the node's flight recorder to a file or a reply.
//!
//! ```text
//!  SIGUSR1, slow requests ─▶ a job ──────────────┐
//!  TRACE ──────────────────▶ the reply           ├─▶ Dumper ─▶ trace-NODE-N.btrace
//!  a panic ─▶ a thread of its own, 2 s at most ──┘   (reads the ring without a lock)
//! ```
//!
//! The node owns the only ring of events, and the loop records its own events there too. The engine
//! keeps its last flushes and compactions itself (`history` in STATS), because it also runs without
//! a node.
//!
//! Invariants:
//! - The loop never waits for the disk. A panicking thread waits at most 2 s for the disk and 2 s
//!   for stderr, so neither keeps a broken process alive.
//! - A second panic during the dump of a panic ends only the dumping thread. It does not change how
//!   the process ends.
//! - A file gets its final name only after it is complete. The newest `MAX_TRACE_FILES` are kept.

use beachdb_base::ReplicaId;
use beachdb_base::dump::{self, DumpHeader, DumpReason};
use beachdb_base::recorder::TraceReader;
use beachdb_env::{Clock, Disk, IoResult, OpenMode, os};
use std::io::{ErrorKind, Write};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// Most files of trace events in a node's data directory; a new one replaces the oldest.
const MAX_TRACE_FILES: usize = 8;

/// How long a panic waits for its file, and until its message is written.
const PANIC_TIMEOUT: Duration = Duration::from_secs(2);

/// Writes the events of a node to files. Any thread may use it.
#[derive(Clone)]
pub struct Dumper {
    pub replica: ReplicaId,
    pub dir: PathBuf,
    pub events: TraceReader,
    pub clock: Arc<dyn Clock>,
    /// The disk without its reserve, which a dump must not use.
    pub disk: Arc<dyn Disk>,
}

impl Dumper {
    /// The events up to now.
    pub fn dump(&self, reason: DumpReason) -> Vec<u8> {
        let ReplicaId { node, incarnation } = self.replica;
        // The events are read first, because recording continues. No event is then later than the
        // header's time, or beyond its count.
        let records = self.events.records();
        let recorded = self.events.recorded();
        let at = self.clock.now();
        let wall_ns = self.clock.wall_ms().unwrap_or(0).saturating_mul(1_000_000);
        let header = DumpHeader { node, incarnation, at, wall_ns, reason, recorded };
        dump::encode(&header, &records)
    }

    /// Writes the events to the next file, and removes the oldest files. A panic during another
    /// dump may choose the same number. The later file is then kept, and it has the events of both.
    pub(crate) fn write(&self, disk: &dyn Disk, reason: DumpReason) -> IoResult<PathBuf> {
        let node = self.replica.node.0;
        let path = |number: u64| self.dir.join(format!("trace-{node}-{number}.btrace"));
        // Each reason has its own: a panic may come while another file is written.
        let temp = self.dir.join(format!("trace-{node}-{}.tmp", reason as u32));
        if disk.exists(&temp)? {
            disk.remove(&temp)?;
        }
        let bytes = self.dump(reason);
        let file = disk.open(&temp, OpenMode::CreateNew)?;
        let written = file.write_at(0, &bytes).and_then(|()| file.sync_data());
        if let Err(e) = written {
            disk.remove(&temp)?;
            return Err(e);
        }
        let names = disk.list(&self.dir)?;
        let ours = names.iter().filter_map(|e| Some((number_of(&e.name, node)?, e.is_dir)));
        let (dirs, mut files): (Vec<_>, Vec<_>) = ours.partition(|(_, is_dir)| *is_dir);
        files.sort_unstable();
        let last = files.iter().chain(&dirs).map(|(number, _)| *number).max();
        let next = last.unwrap_or(0).saturating_add(1);
        disk.rename(&temp, &path(next))?;
        for (number, _) in &files[..(files.len() + 1).saturating_sub(MAX_TRACE_FILES)] {
            match disk.remove(&path(*number)) {
                // A concurrent dump has removed the file already.
                Err(e) if e.kind() == ErrorKind::NotFound => {}
                removed => removed?,
            }
        }
        Ok(path(next))
    }
}

/// The number of a file `trace-NODE-N.btrace` of this node.
fn number_of(name: &str, node: u64) -> Option<u64> {
    let rest = name.strip_prefix("trace-")?.strip_suffix(".btrace")?;
    let (of, number) = rest.split_once('-')?;
    // Only the canonical spelling counts. For `007`, the removal would look for `7` and find
    // nothing.
    let number = number.parse().ok().filter(|n: &u64| n.to_string() == number)?;
    (of == node.to_string()).then_some(number)
}

/// Installs a panic hook. The first panic of any thread is reported as before, and then writes a
/// file with the dumper that `current` holds at that time.
pub fn write_on_panic(current: Arc<Mutex<Dumper>>) {
    let report = std::panic::take_hook();
    let panicked = AtomicBool::new(false);
    std::panic::set_hook(Box::new(move |panic| {
        let dumper = current.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let write = move || dumper.write(&*dumper.disk, DumpReason::Panic);
        // If no one reads the message, the file is all that is left.
        let instead = write.clone();
        let unheard =
            os::abort_after(PANIC_TIMEOUT, move || drop(os::within(PANIC_TIMEOUT, instead)));
        report(panic);
        drop(unheard);
        // This also stops a panic of the writing thread from starting another dump.
        if panicked.swap(true, Ordering::Relaxed) {
            return;
        }
        let message = match os::within(PANIC_TIMEOUT, write) {
            Some(Ok(path)) => format!("is in {}", path.display()),
            Some(Err(e)) => format!("could not be written: {e}"),
            None => "could not be written: no time, or a panic".to_owned(),
        };
        // `eprintln!` panics if stderr is closed, and a panic in here ends the process at once.
        let print = move || writeln!(std::io::stderr(), "beachd: the flight recorder {message}");
        drop(os::within(PANIC_TIMEOUT, print));
    }));
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_base::recorder::{TraceEvent, TraceRing};
    use beachdb_base::{Nanos, NodeId};
    use beachdb_env::os::OsClock;
    use beachdb_env::sim::SimDisk;
    use std::path::Path;
    use std::process::{Command, Output};

    fn dumper(dir: &Path, ring: &TraceRing) -> Dumper {
        Dumper {
            replica: ReplicaId { node: NodeId(3), incarnation: 9 },
            dir: dir.to_path_buf(),
            events: ring.reader(),
            clock: Arc::new(OsClock::new()),
            disk: Arc::new(os::OsDisk::new()),
        }
    }

    #[test]
    fn a_bounded_number_of_files_is_kept_the_newest_ones_and_none_in_part() {
        let disk = SimDisk::new(1);
        let data = Path::new("/data");
        disk.create_dir_all(data).unwrap();
        disk.write_file("/data/trace-4-1.btrace", b"of another node");
        disk.write_file("/data/trace-3-007.btrace", b"of somebody else");
        disk.create_dir_all(Path::new("/data/trace-3-0.btrace")).unwrap();
        disk.write_file("/data/trace-3-1.tmp", b"left by a crash");
        let dumper = dumper(data, &TraceRing::new(4));
        for n in 1..=2 * MAX_TRACE_FILES {
            let path = dumper.write(&disk, DumpReason::Signal).unwrap();
            assert_eq!(path, data.join(format!("trace-3-{n}.btrace")));
        }
        disk.set_capacity(Some(disk.used_bytes()));
        dumper.write(&disk, DumpReason::Signal).unwrap_err();
        let names = disk.list(data).unwrap();
        let files = names.iter().filter(|entry| !entry.is_dir);
        let ours: Vec<u64> = files.filter_map(|e| number_of(&e.name, 3)).collect();
        assert_eq!(ours.len(), MAX_TRACE_FILES);
        assert!(ours.iter().all(|n| *n > MAX_TRACE_FILES as u64), "{ours:?}");
        assert_eq!(names.len(), MAX_TRACE_FILES + 3, "{names:?}");
    }

    const DIR: &str = "BEACH_TEST_PANIC_DIR";
    /// If the directory's name ends with this suffix, stderr is blocked.
    const UNHEARD: &str = "unheard";

    /// Runs another process, so that the hook and the panic do not affect other tests.
    fn panic_in(dir: &Path) -> Output {
        let name = "observation::recorder::tests::panics_for_the_tests_above";
        Command::new(std::env::current_exe().unwrap())
            .args(["--exact", name, "--ignored", "--nocapture"])
            .env(DIR, dir)
            .output()
            .unwrap()
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "reads what another process wrote")]
    fn a_panic_leaves_a_file_with_the_last_events() {
        let dir = tempfile::tempdir().unwrap();
        let output = panic_in(dir.path());
        assert!(!output.status.success());
        let bytes = std::fs::read(dir.path().join("trace-3-1.btrace")).unwrap();
        let dump = dump::decode(&bytes).unwrap();
        assert_eq!((dump.header.reason, dump.header.node), (DumpReason::Panic, NodeId(3)));
        assert_eq!(dump.records[0].event, TraceEvent::LoopStall { ns: 77 });
        let message = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(
            message.contains("on purpose") && message.contains("trace-3-1.btrace"),
            "{message}"
        );
    }

    /// Its clock panics: the process ends as it would have without a recorder, by an unwinding
    /// panic and not by an abort.
    #[test]
    fn a_panic_in_the_recorder_changes_nothing_about_the_first_one() {
        let output = panic_in(Path::new(""));
        let message = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(101), "{message}");
        assert!(message.contains("on purpose") && message.contains("a broken clock"), "{message}");
        assert!(message.contains("could not be written"), "{message}");
    }

    /// A panic ends the process and leaves its trace file, even if stderr is blocked.
    #[test]
    fn a_panic_that_cannot_be_told_ends_the_process_all_the_same() {
        let dir = tempfile::Builder::new().suffix(UNHEARD).tempdir().unwrap();
        let output = panic_in(dir.path());
        assert_eq!(output.status.code(), None, "ended by SIGABRT: {output:?}");
        assert!(dir.path().join("trace-3-1.btrace").exists(), "all that is left");
    }

    struct BrokenClock;

    impl Clock for BrokenClock {
        fn now(&self) -> Nanos {
            panic!("a broken clock");
        }
    }

    #[test]
    #[ignore = "a part of the tests above"]
    fn panics_for_the_tests_above() {
        let dir = PathBuf::from(std::env::var_os(DIR).expect("the directory"));
        let mut ring = TraceRing::new(8);
        ring.record(Nanos(5), TraceEvent::LoopStall { ns: 77 });
        let mut dumper = dumper(&dir, &ring);
        if dir.as_os_str().is_empty() {
            dumper.dir = std::env::temp_dir();
            dumper.clock = Arc::new(BrokenClock);
        }
        if dir.to_string_lossy().ends_with(UNHEARD) {
            std::panic::set_hook(Box::new(|_| os::pause(Duration::from_secs(20))));
        }
        write_on_panic(Arc::new(Mutex::new(dumper)));
        panic!("on purpose");
    }
}
