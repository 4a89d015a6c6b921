//! load: each line of a file becomes a put, in batches, several batches in flight, in the order of
//! the file.
//!
//! Invariants:
//! - *Acknowledged through line N* means that every line up to N was answered OK, so it is durable.
//!   Only that is reported and written to the acknowledgement log.
//! - A batch that was refused and not applied is sent again **together with all batches after it**,
//!   in order, so that a later line of the same key always wins. A batch with an unknown outcome
//!   ends the load.
//! - With `--exactly-once` the client's session sends a batch again even if its reply was lost, and
//!   it is applied once. One batch is in flight at a time: a retry then overtakes nothing, and the
//!   order is kept.
//! - Memory is bounded: each batch has a bounded size.
//! - The whole input is checked before the first write.
#![allow(clippy::disallowed_methods, reason = "a tool reads the user's files and times itself")]

use super::absent;
use super::chunks::{Chunk, Chunks, Sent};
use super::input::Input;
use super::pairs;
use super::progress::Progress;
use crate::cli::args::Load;
use crate::cli::options::Sending;
use crate::cluster::session::Session;
use crate::text::exit::Exit;
use crate::text::output::{Failure, Output, error_document};
use beachdb_base::backoff::Backoff;
use beachdb_base::{LogIndex, SequenceNumber};
use beachdb_client::{Client, ClientError, Effect, ErrorCode, Pipeline, Regions, Ticket, Written};
use serde_json::json;
use std::collections::VecDeque;
use std::fs::File;
use std::io::Write;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// Batches in flight, unless `--pipeline` says otherwise.
const PIPELINE: u32 = 8;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(500));

/// Which command sends the rows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mode {
    /// `load` or `table load`.
    Load,
    /// `import`.
    Import,
    /// `import --if-absent`: existing keys stay. Small batches share a transaction.
    ImportAbsent,
}

impl Mode {
    const fn command(self) -> &'static str {
        match self {
            Self::Load => "load",
            Self::Import | Self::ImportAbsent => "import",
        }
    }
}

/// Why a load ends before the end of the file.
enum Stop {
    Input(String),
    Client(ClientError),
}

pub fn run(session: &mut Session, args: &Load) -> Result<(), Failure> {
    check_usage(session, &args.sending, Mode::Load)?;
    let input = Input::open(&args.file, args.encoded.decoding(args.raw)).map_err(refused)?;
    let chunks = pairs::check(&input, args).map_err(refused)?;
    send(session, chunks, input.bytes, Mode::Load)
}

/// The check of the input has failed.
pub fn refused(why: String) -> Failure {
    Failure::Input(format!("{why}; nothing was written"))
}

/// Refuses options that [`send`] cannot combine.
pub fn check_usage(session: &Session, args: &Sending, mode: Mode) -> Result<(), Failure> {
    if session.global.flags.exactly_once && args.pipeline.is_some() {
        let why = "--exactly-once sends one batch at a time, to keep the order during retries";
        return Err(Failure::Usage(format!("{} {why}: remove --pipeline", mode.command())));
    }
    Ok(())
}

/// Writes the rows of a file, and reports the outcome. `file_bytes` is its length.
pub fn send(
    session: &mut Session,
    input: Chunks<'_>,
    file_bytes: u64,
    mode: Mode,
) -> Result<(), Failure> {
    let args = input.args;
    let open = |path: &PathBuf| {
        let file = File::options().create(true).append(true).open(path);
        file.map_err(|e| Failure::cannot("open", path, e))
    };
    let mut loader = Loader {
        window: args.pipeline.unwrap_or(PIPELINE) as usize,
        ack_log: args.ack_log.as_ref().map(open).transpose()?,
        progress: Progress::new(mode.command(), "acknowledged", Some(file_bytes)),
        input,
        chunks: VecDeque::new(),
        tally: Tally { acknowledged: args.resume_from - 1, ..Tally::default() },
        timeout: session.global.timeout,
    };
    let begun = Instant::now();
    let once = session.global.flags.exactly_once;
    let regions = session.regions()?;
    let stop = match once || regions.is_split() {
        _ if mode == Mode::ImportAbsent => loader.run_if_absent(regions),
        true => loader.run_serially(regions),
        false => match loader.run(regions.last_client()) {
            // The first split came during the load.
            Err(Stop::Client(e)) if is_of_regions(&e) && !loader.tally.lost => {
                loader.run_serially(regions)
            }
            stop => stop,
        },
    };
    // Their replies were not awaited.
    loader.tally.lost |= loader.chunks.iter().any(|c| matches!(c.sent, Sent::InFlight(_)));
    drop(loader.progress);
    let stop = stop.err().or(loader.input.failed.map(Stop::Input));
    report(&loader.tally, args, mode, stop, begun.elapsed(), session.out)
}

/// What is known so far.
#[derive(Default)]
struct Tally {
    /// Every line up to this one is durable.
    acknowledged: u64,
    /// The last line that was ever sent.
    sent: u64,
    /// The last line that was ever answered OK, even after a batch that was refused.
    applied: u64,
    /// The outcome of a batch is not known.
    lost: bool,
    lines: u64,
    /// The lines that were not written, because their keys existed.
    skipped: u64,
    batches: u64,
    first_seq: u64,
    last_seq: u64,
}

struct Loader<'a> {
    /// Batches in flight at most.
    window: usize,
    input: Chunks<'a>,
    ack_log: Option<File>,
    progress: Progress,
    chunks: VecDeque<Chunk>,
    tally: Tally,
    timeout: Duration,
}

impl Loader<'_> {
    /// One batch after the other, each divided among the regions of its keys.
    fn run_serially(&mut self, regions: &mut Regions) -> Result<(), Stop> {
        self.chunks.iter_mut().for_each(|chunk| chunk.sent = Sent::No);
        while let Some(chunk) = self.chunks.pop_front().or_else(|| self.input.next_chunk()) {
            self.tally.sent = self.tally.sent.max(chunk.last_line);
            let written = regions.write_each(&chunk.batch).map_err(|e| self.stop_after(e))?;
            self.note_acknowledged(&chunk, written)?;
        }
        Ok(())
    }

    /// One group of batches after the other. Their sequence numbers are 0 if all keys existed.
    fn run_if_absent(&mut self, regions: &mut Regions) -> Result<(), Stop> {
        loop {
            self.fill_window();
            if self.chunks.is_empty() {
                return Ok(());
            }
            let len = absent::group_len(self.chunks.iter().map(|chunk| &chunk.batch));
            let chunks = Vec::from_iter(self.chunks.drain(..len));
            self.tally.sent = chunks[len - 1].last_line;

            let batches = Vec::from_iter(chunks.iter().map(|chunk| &chunk.batch));
            let mut outcome = absent::Outcome::default();
            if let Err(e) = absent::write(regions, &batches, &mut outcome) {
                self.tally.lost |= outcome.seqs.is_some();
                return Err(self.stop_after(e));
            }

            self.tally.skipped += outcome.skipped;
            let (first_seq, last_seq) = outcome.seqs.unwrap_or_default();
            let written = Written { index: LogIndex::ZERO, first_seq, last_seq };
            chunks.iter().try_for_each(|chunk| self.note_acknowledged(chunk, written))?;
        }
    }

    fn stop_after(&mut self, error: ClientError) -> Stop {
        self.tally.lost |= Exit::of(&error) == Exit::Unknown;
        Stop::Client(error)
    }

    fn fill_window(&mut self) {
        while self.chunks.len() < self.window
            && let Some(chunk) = self.input.next_chunk()
        {
            self.chunks.push_back(chunk);
        }
    }

    fn run(&mut self, client: &mut Client) -> Result<(), Stop> {
        let mut pipeline = client.pipeline(self.window);
        let mut last_progress = Instant::now();
        let mut backoff = BACKOFF;
        loop {
            let reading = Instant::now();
            self.fill_window();
            // The timeout is for the server, not for the input.
            last_progress += reading.elapsed();

            let error = match self.send(&mut pipeline).map(|()| pipeline.wait()) {
                Ok(None) => return Ok(()),
                Ok(Some((ticket, Ok(written)))) => {
                    if self.acknowledge(ticket, written)? {
                        last_progress = Instant::now();
                        backoff.reset();
                    }
                    continue;
                }
                Ok(Some((ticket, Err(error)))) => self.note_failed(ticket, error),
                Err(error) => error,
            };

            let pause = Duration::from_nanos(backoff.next_ns());
            let waited = last_progress.elapsed() + pause;
            self.settle(&mut pipeline)?;
            if !error.safe_to_retry() || waited > self.timeout {
                return Err(Stop::Client(error));
            }
            std::thread::sleep(pause.max(error.retry_after()));
        }
    }

    /// Submits every chunk that is not on its way.
    fn send(&mut self, pipeline: &mut Pipeline<'_>) -> Result<(), ClientError> {
        for chunk in &mut self.chunks {
            if matches!(chunk.sent, Sent::No) {
                chunk.sent = Sent::InFlight(pipeline.submit(&chunk.batch)?);
                self.tally.sent = self.tally.sent.max(chunk.last_line);
            }
        }
        Ok(())
    }

    /// Notes an answer; returns whether the acknowledged part grew.
    fn acknowledge(&mut self, ticket: Ticket, written: Written) -> Result<bool, Stop> {
        for chunk in &mut self.chunks {
            if matches!(chunk.sent, Sent::InFlight(t) if t == ticket) {
                chunk.sent = Sent::Acknowledged(written);
                self.tally.applied = self.tally.applied.max(chunk.last_line);
            }
        }
        let mut grew = false;
        while let Some(Chunk { sent: Sent::Acknowledged(written), .. }) = self.chunks.front() {
            let written = *written;
            let chunk = self.chunks.pop_front().expect("front was there");
            grew = true;
            self.note_acknowledged(&chunk, written)?;
        }
        Ok(grew)
    }

    /// Notes that a batch was refused or lost.
    fn note_failed(&mut self, ticket: Ticket, e: ClientError) -> ClientError {
        self.tally.lost |= Exit::of(&e) == Exit::Unknown;
        for chunk in &mut self.chunks {
            if matches!(chunk.sent, Sent::InFlight(t) if t == ticket) {
                chunk.sent = Sent::No;
            }
        }
        e
    }

    /// The acknowledged part grew by this.
    fn note_acknowledged(&mut self, chunk: &Chunk, written: Written) -> Result<(), Stop> {
        let tally = &mut self.tally;
        tally.acknowledged = chunk.last_line;
        tally.lines += chunk.batch.len() as u64;
        tally.batches += 1;
        if tally.first_seq == 0 {
            tally.first_seq = written.first_seq.0;
        }
        if written.last_seq != SequenceNumber::ZERO {
            tally.last_seq = written.last_seq.0;
        }
        self.progress.advance(chunk.end_byte, Some(chunk.last_line));
        let Some(log) = &mut self.ack_log else {
            return Ok(());
        };
        let line = format!(
            "{}\t{}\t{}\t{}\n",
            chunk.first_line, chunk.last_line, written.first_seq, written.last_seq
        );
        log.write_all(line.as_bytes())
            .map_err(|e| Stop::Input(format!("cannot write the acknowledgement log: {e}")))
    }

    /// After a failure: takes the outcomes of all batches in flight, and marks everything from the
    /// first one that failed as not sent, even if later batches were acknowledged. Ends the load if
    /// any outcome is unknown.
    fn settle(&mut self, pipeline: &mut Pipeline<'_>) -> Result<(), Stop> {
        let mut fatal = None;
        while let Some((ticket, outcome)) = pipeline.wait() {
            match outcome {
                Ok(written) => {
                    self.acknowledge(ticket, written)?;
                }
                Err(e) => {
                    let e = self.note_failed(ticket, e);
                    fatal = fatal.or(Some(e).filter(|e| !e.safe_to_retry()));
                }
            }
        }
        if let Some(e) = fatal {
            return Err(Stop::Client(e));
        }
        for chunk in &mut self.chunks {
            chunk.sent = Sent::No;
        }
        Ok(())
    }
}

const fn is_of_regions(e: &ClientError) -> bool {
    matches!(e.code(), Some(ErrorCode::Moved | ErrorCode::CrossRegion))
}

fn report(
    tally: &Tally,
    args: &Sending,
    mode: Mode,
    stop: Option<Stop>,
    took: Duration,
    out: Output,
) -> Result<(), Failure> {
    let command = mode.command();
    let resume_from = tally.acknowledged + 1;
    let mut document = json!({
        "lines": tally.lines, "batches": tally.batches, "first_seq": tally.first_seq,
        "last_seq": tally.last_seq, "seconds": took.as_secs_f64(),
        "acknowledged_through": tally.acknowledged, "resume_from": resume_from,
    });
    if mode != Mode::Load {
        document["skipped"] = tally.skipped.into();
    }

    let (why, mut error, mut exit) = match stop {
        Some(Stop::Client(e)) => (e.to_string(), error_document(&e), Exit::of(&e)),
        Some(Stop::Input(why)) => {
            let error = json!({"code": "INPUT", "effect": "none", "message": why});
            (why, error, Exit::Refused)
        }
        None => {
            let Tally { batches, first_seq, last_seq, skipped, .. } = tally;
            let (lines, seconds) = (tally.lines - skipped, took.as_secs_f64());
            let mut text = format!(
                "{command}ed {lines} lines in {batches} batches, sequences {first_seq}..{last_seq}, {seconds:.2} s"
            );
            if mode == Mode::ImportAbsent {
                text += &format!("; skipped {skipped} whose keys exist");
            }
            return out.line(&text, &document).map_err(Failure::after_write);
        }
    };
    if tally.lost || tally.applied > tally.acknowledged || exit == Exit::Unknown {
        exit = Exit::Unknown;
        error["effect"] = Effect::Unknown.name().into();
    }

    if out.json {
        document["error"] = error;
        document["sent_through"] = tally.sent.max(tally.acknowledged).into();
        // A failure is reported even if the output cannot be written.
        drop(out.line("", &document));
    }
    eprintln!("beachctl: {command} stopped: {why}");
    if tally.lines > 0 {
        let from = args.resume_from;
        let to = tally.acknowledged;
        eprintln!("beachctl: lines {from} to {to} are acknowledged and durable");
    } else {
        eprintln!("beachctl: no line is acknowledged");
    }
    if tally.sent > tally.acknowledged {
        let to = tally.sent;
        let fate = match exit {
            Exit::Unknown => "they may have been applied",
            _ => "they were not applied",
        };
        eprintln!("beachctl: lines {resume_from} to {to} were sent; {fate}");
    }
    eprintln!("beachctl: to continue, run {command} again with --resume-from {resume_from}");
    Err(Failure::Printed(exit))
}
