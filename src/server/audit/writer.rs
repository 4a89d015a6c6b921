//! [`AuditFile`]: the thread that formats the audit records, writes them, and rotates the file.

use super::queue::{Dropped, Queue};
use super::record::{LastSender, Record};
use crate::ServerError;
use crate::config::{Config, settings};
use beachdb_base::Nanos;
use beachdb_base::timeline::show_time;
use beachdb_env::Clock;
use beachdb_env::os::{self, OsClock, PrivateLog, Thread};
use std::fmt::Write;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::Duration;

/// After a write, records collect for this long. A busy loop then never has to wake the writer.
const PAUSE: Duration = Duration::from_millis(10);
/// The time between two syncs, and between two attempts to report dropped lines.
const TICK: Duration = Duration::from_secs(1);
/// The period in which refusals are aggregated.
const PERIOD_NS: u64 = 10_000_000_000;
/// The longest time that the start waits for the file, and that the end waits for the last lines.
const PATIENCE: Duration = Duration::from_secs(2);
/// The share of unauthenticated clients is renewed in this time, so new attempts still appear.
const FORGIVEN_HOURS: u64 = 7 * 24;
/// The text that is written with one system call.
const CHUNK_BYTES: usize = 64 << 10;

/// The writer's thread. A drop writes the remaining lines, and ends it.
pub struct AuditFile {
    queue: Arc<Queue>,
    /// It receives the result of the first open, and is disconnected at the thread's end.
    progress: Receiver<io::Result<()>>,
    thread: Option<Thread>,
}

impl AuditFile {
    /// Returns `None` if the settings name no audit file.
    ///
    /// # Errors
    /// The path is wrong. A disk that is full or hangs is no error.
    pub fn start(config: &Config) -> Result<Option<Self>, ServerError> {
        let Some(name) = config.settings.find(&settings::AUDIT_LOG) else { return Ok(None) };
        let refusal = |source| ServerError::AuditLog { name: name.clone(), source };

        // The program around an embedded node may change its directory later.
        let path = if name == "stdout" { None } else { Some(std::path::absolute(&name)) };
        let path = path.transpose().map_err(refusal)?;
        let queue_bytes = (config.sizes.requests as usize / 32).clamp(1 << 20, 32 << 20);
        let queue = Arc::new(Queue::new(config.get(&settings::AUDIT_LOG_PUTS), queue_bytes));
        let (node, max_bytes) =
            (config.get(&settings::NODE_ID), config.get(&settings::AUDIT_LOG_SIZE));
        let writer = Writer::new(Arc::clone(&queue), node, path, max_bytes);

        let (sender, progress) = mpsc::channel();
        let thread = Thread::start("audit".to_owned(), move || writer.run(&sender));
        let file = Self { queue, progress, thread: Some(thread.map_err(refusal)?) };
        let is_full = |kind| matches!(kind, ErrorKind::StorageFull | ErrorKind::QuotaExceeded);
        match file.progress.recv_timeout(PATIENCE) {
            Ok(Err(error)) if !is_full(error.kind()) => Err(refusal(error)),
            _ => Ok(Some(file)),
        }
    }

    pub fn queue(&self) -> Arc<Queue> {
        Arc::clone(&self.queue)
    }
}

impl Drop for AuditFile {
    fn drop(&mut self) {
        self.queue.close();
        loop {
            match self.progress.recv_timeout(PATIENCE) {
                // The first open has ended late.
                Ok(_) => {}
                Err(RecvTimeoutError::Disconnected) => break,
                Err(RecvTimeoutError::Timeout) => {
                    log::warn!("audit: the file is blocked, its last lines may be lost");
                    return;
                }
            }
        }
        self.thread.take().into_iter().for_each(Thread::join);
    }
}

pub(super) struct Writer {
    queue: Arc<Queue>,
    node: u64,
    /// `None` for stdout, which has no size.
    path: Option<PathBuf>,
    max_bytes: u64,
    /// `None` if it could not be opened. Each write then tries again.
    file: Option<PrivateLog>,
    /// The bytes that the refusals of unauthenticated clients take in this file, less what time has
    /// forgiven.
    unauthenticated_bytes: u64,
    /// The hour of the last write, since 1970.
    hour: u64,
    /// Whole lines that are not written yet, and their numbers.
    chunk: String,
    chunk_lines: Dropped,
    /// The dropped lines that the file has reported.
    reported: Dropped,
    /// The beginning of the last line, with its time. Many lines share a millisecond.
    head: (u64, String),
    sender: LastSender,
    is_failing: bool,
}

impl Writer {
    pub fn new(queue: Arc<Queue>, node: u64, path: Option<PathBuf>, max_bytes: u64) -> Self {
        Self {
            queue,
            node,
            path,
            max_bytes,
            file: None,
            unauthenticated_bytes: 0,
            hour: 0,
            chunk: String::new(),
            chunk_lines: Dropped::default(),
            reported: Dropped::default(),
            head: (u64::MAX, String::new()),
            sender: LastSender::default(),
            is_failing: false,
        }
    }

    fn run(mut self, progress: &Sender<io::Result<()>>) {
        // The receiver is gone if the node has ended meanwhile.
        drop(progress.send(self.open().map(drop)));

        let clock = OsClock::new();
        let (mut synced_at, mut period_began) = (Nanos::ZERO, Nanos::ZERO);
        let mut records = Vec::new();
        loop {
            // 1. Take the records. Summaries are due at the end of a period or of the process.
            let work = self.queue.take(TICK, records);
            let now = clock.now();
            records = work.records;
            if work.is_last || now.since(period_began) >= PERIOD_NS {
                period_began = now;
                records.extend(self.queue.end_period());
            }

            // 2. Reopen first, so that the lines after a SIGHUP are in the new file.
            if work.must_reopen {
                self.sync();
                self.file = None;
            }
            let is_requested = work.is_last || work.must_reopen;
            self.write(&records, clock.wall_ms().unwrap_or(0), is_requested);

            // 3. A sync for each write would delay the syncs of the Raft log on the same disk.
            if work.is_last || now.since(synced_at) >= TICK.as_nanos() as u64 {
                synced_at = now;
                self.sync();
            }
            if work.is_last {
                return;
            }

            // A burst must not leave its memory behind.
            let count = records.len();
            records.clear();
            records.shrink_to(2 * count);
            os::pause(PAUSE);
        }
    }

    /// Writes the lines of these records, and the number of dropped lines. With `is_requested`, it
    /// reports even those drops that need no line of their own.
    pub fn write(&mut self, records: &[Record], unix_ms: u64, is_requested: bool) {
        // Another program may have shortened the file, or a SIGHUP has closed it.
        let opened = self.open().and_then(|file| file.measure());
        let len = self.note_result(opened).unwrap_or(0);
        let hour = unix_ms / 3_600_000;
        let hours = hour.saturating_sub(std::mem::replace(&mut self.hour, hour));
        let forgiven = hours.saturating_mul(self.max_bytes / 4 / FORGIVEN_HOURS);
        self.unauthenticated_bytes = self.unauthenticated_bytes.saturating_sub(forgiven).min(len);

        let mut has_lines = false;
        for record in records {
            has_lines |= self.add(record);
        }
        self.flush();

        // Dropped refusals alone cause no line, or unauthenticated clients could fill the file.
        let dropped = self.queue.dropped();
        let actions = dropped.actions - self.reported.actions;
        let refusals = dropped.refusals - self.reported.refusals;
        if actions > 0 || refusals > 0 && (has_lines || is_requested) {
            self.begin_line(unix_ms);
            let fields =
                format!("\"operation\":\"dropped\",\"actions\":{actions},\"refusals\":{refusals}");
            self.chunk.extend([",", &fields, "}\n"]);
            if self.flush() {
                self.reported = dropped;
            }
        }
    }

    /// Adds a record's line to the chunk. Returns false if it is dropped instead.
    fn add(&mut self, record: &Record) -> bool {
        let start = self.chunk.len();
        self.begin_line(record.unix_ms);
        record.write_fields(&mut self.chunk, &mut self.sender).expect("a String takes everything");

        if record.is_refusal() && !record.is_authenticated && self.is_bounded() {
            let bytes = self.unauthenticated_bytes + (self.chunk.len() - start) as u64;
            if bytes > self.max_bytes / 4 {
                self.chunk.truncate(start);
                self.queue.count_dropped(Dropped { actions: 0, refusals: 1 });
                return false;
            }
            self.unauthenticated_bytes = bytes;
        }
        self.chunk_lines.add(record);
        if self.chunk.len() >= CHUNK_BYTES {
            self.flush();
        }
        true
    }

    fn begin_line(&mut self, unix_ms: u64) {
        let (head_ms, head) = &mut self.head;
        if std::mem::replace(head_ms, unix_ms) != unix_ms {
            head.clear();
            write!(head, "{{\"time\":\"{}\",\"node\":{}", show_time(unix_ms), self.node)
                .expect("a String takes everything");
        }
        self.chunk.push_str(head);
    }

    /// Writes the chunk, or counts its lines as dropped. Returns whether it is written.
    fn flush(&mut self) -> bool {
        if self.chunk.is_empty() {
            return true;
        }

        let chunk = std::mem::take(&mut self.chunk);
        let written = self.append(&chunk);
        let is_written = self.note_result(written).is_some();
        let lines = std::mem::take(&mut self.chunk_lines);
        if !is_written {
            self.queue.count_dropped(lines);
        } else if std::mem::take(&mut self.is_failing) {
            log::info!("audit: the file can be written again");
        }
        self.chunk = chunk;
        self.chunk.clear();
        is_written
    }

    fn append(&mut self, lines: &str) -> io::Result<()> {
        let max_bytes = self.max_bytes;
        let file = self.open()?;
        if file.is_regular() && file.measure()? + lines.len() as u64 > max_bytes {
            file.rotate()?;
            self.unauthenticated_bytes = 0;
        }
        self.open()?.append(lines.as_bytes())
    }

    fn open(&mut self) -> io::Result<&mut PrivateLog> {
        let file = match (self.file.take(), &self.path) {
            (Some(file), _) => file,
            (None, Some(path)) => PrivateLog::open(path)?,
            (None, None) => PrivateLog::stdout()?,
        };
        Ok(self.file.insert(file))
    }

    /// Whether old lines are removed to make space for new ones.
    fn is_bounded(&self) -> bool {
        self.file.as_ref().is_some_and(PrivateLog::is_regular)
    }

    fn sync(&mut self) {
        let synced = self.file.as_mut().map_or(Ok(()), PrivateLog::sync);
        self.note_result(synced);
    }

    /// Logs the first one of a series of errors.
    fn note_result<T>(&mut self, result: io::Result<T>) -> Option<T> {
        if let Err(error) = &result
            && !std::mem::replace(&mut self.is_failing, true)
        {
            log::error!(
                "audit: cannot write the file, dropping its lines error={:?}",
                error.to_string()
            );
        }
        result.ok()
    }
}
