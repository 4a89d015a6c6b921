//! `wal_dump`: shows what is in the segments of a WAL or a Raft log. Layout: `proto-spec/wal.md`.
//!
//! It opens files for reading only. It prints the valid records, then the exact fault. A torn tail,
//! which recovery truncates, is a note and exit code 0. Damage, which recovery refuses, is exit
//! code 1, and the dump continues at the next valid group.

use beachdb_base::batch::{BatchRef, Op};
use beachdb_base::timeline::show_time;
use beachdb_base::txn::{CompareTarget, Txn, TxnOp};
use beachdb_base::{Member, Membership, ReplicaId};
use beachdb_engine::checkpoint::ENGINE_DIR;
use beachdb_engine::manifest;
use beachdb_env::os::OsDisk;
use beachdb_env::{Disk, OpenMode};
use beachdb_proto::explain::{
    access_text, conditions_json, keys_text, lease_text, membership_json,
};
use beachdb_proto::text::txn::to_text;
use beachdb_raft_log::{
    CommitRecord, LogImage, SLOT_BASELINE, SLOT_CLUSTER, SLOT_COMMIT, SLOT_HARD_STATE,
    SLOT_MEMBERSHIP, decode_baseline, decode_cluster, decode_commit, decode_hard_state,
    decode_membership,
};
use beachdb_terminal::eprintln;
use beachdb_wal::recovery::Chain;
use beachdb_wal::segment::{ScanEnd, SegmentReader, scan};
use beachdb_wal::{LogKind, LogPos, Options, Record, RecordKind, SegmentHeader, VERSION, WalError};
use clap::Parser;
use serde_json::{Value, json};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use tempfile as _; // Cargo.toml has the reason.

/// Bytes of a value that the text output shows; `--json` shows all.
const VALUE_SHOWN_BYTES: usize = 64;

/// Print and verify BeachDB's write-ahead logs (*.wal) and Raft logs (*.rlog).
#[derive(Parser)]
#[command(name = "wal_dump", version = beachdb_version::TEXT, before_help = beachdb_terminal::TAGLINE, after_long_help = "\
Examples:
  wal_dump beachd-data                    print the Raft log of a node
  wal_dump --decode beachd-data/raft/0000000000000001.rlog
  wal_dump --json --decode beachd-data | jq -c 'select(.kind == \"data\")'

wal_dump only reads files, and never changes them. If you specify a directory, it reads \
the same segments as recovery, up to the same offsets. It treats a single file as the newest \
segment.

Verdicts (at the end of each segment):
  clean      every record is valid
  continued  the log continues in the next segment; later bytes are ignored
  torn       the last write is incomplete; recovery truncates the log here
  stale      like torn, but the rest may be old records of a recycled file
  damaged    synced records have changed; recovery refuses the log

JSON (--json):
  {\"type\":\"segment\", \"file\", \"kind\", \"segment\", \"first_index\", \"continues\", \"born_durable_to\", \
    \"limit\",…}
  {\"type\":\"record\", \"file\", \"offset\", \"kind\", \"bytes\",…}
  {\"type\":\"end\", \"file\", \"offset\", \"records\", \"verdict\", \"durable_to\"?, \"fault\"?}
  {\"type\":\"note\", \"file\", \"note\"}
  {\"type\":\"fault\", \"file\", \"error\"}
  Depending on its kind, a record also has \"durable_to\", \"index\" and \"term\", \"from\", or \"slot\".
  --decode adds \"ops\", \"hard_state\", \"baseline\", \"membership\", \"cluster_uid\", or \"commit\".
  Positions are {\"segment\", \"offset\"}.
  Keys and values are text with the same escapes as in beachctl.

Exit codes:
  0  recovery accepts the log
  1  recovery refuses the log, or a file cannot be read
  2  usage error")]
struct Args {
    /// Print the operations of each batch, and the contents of Raft state records
    #[arg(long)]
    decode: bool,
    /// Print JSON, one document per line
    #[arg(long)]
    json: bool,
    /// A data directory, a log directory, or one segment file
    #[arg(value_name = "FILE|DIR")]
    path: PathBuf,
}

fn main() -> ExitCode {
    let args = beachdb_terminal::pages::parse::<Args>();
    let mut dump = Dump {
        args: &args,
        disk: OsDisk::new(),
        out: BufWriter::new(io::stdout().lock()),
        faults: 0,
        is_cut: false,
    };
    let written = dump.path(&args.path).and_then(|()| dump.out.flush());
    match written {
        Ok(()) if dump.faults == 0 => ExitCode::SUCCESS,
        Ok(()) => ExitCode::FAILURE,
        // The reader of the output has exited (`| head`). The log is not at fault.
        Err(e) if e.kind() == io::ErrorKind::BrokenPipe => ExitCode::SUCCESS,
        Err(e) => {
            eprintln!("wal_dump: cannot write the output: {e}");
            ExitCode::FAILURE
        }
    }
}

/// The first index that the owner of a log with faults needs. Recovery ignores earlier faults.
/// Returns `None` to show the whole log, if it has no faults or if that index is unknown.
fn shown_from(kind: LogKind, dir: &Path) -> Option<u64> {
    let disk: Arc<dyn Disk> = Arc::new(OsDisk::new());
    if beachdb_wal::read(&disk, &Options::new(kind, dir), &mut |_| Ok(())).is_ok() {
        return None;
    }
    if kind == LogKind::RaftLog {
        return LogImage::needed_from(&*disk, dir).ok();
    }

    let engine = std::path::absolute(dir).ok()?.with_file_name(ENGINE_DIR);
    let number = manifest::read_current(&*disk, &engine).ok()??;
    let path = engine.join(LogKind::Manifest.file_name(number));
    let replay = manifest::replay(&*disk, &path, Some(number), &mut |_, _| {}).ok()?;
    Some(replay.state.applied.0.next().0)
}

/// Recovery's error for the log in `dir`, if it was cut short. No single file proves that.
fn cut_short(kind: LogKind, dir: &Path, needed_from: u64) -> Option<WalError> {
    let disk: Arc<dyn Disk> = Arc::new(OsDisk::new());
    let options = Options::new(kind, dir);
    let options = Options { needed_from, ..options };
    let refusal = beachdb_wal::read(&disk, &options, &mut |_| Ok(())).err()?;
    let options = Options { accepts_cut: true, ..options };
    let was_cut = beachdb_wal::read(&disk, &options, &mut |_| Ok(())).ok()?.was_cut;
    was_cut.then_some(refusal)
}

struct Dump<'a> {
    args: &'a Args,
    disk: OsDisk,
    out: BufWriter<io::StdoutLock<'static>>,
    faults: u32,
    /// The log that is being shown was cut short.
    is_cut: bool,
}

impl Dump<'_> {
    fn path(&mut self, path: &Path) -> io::Result<()> {
        if !path.is_dir() {
            return self.file(path, None);
        }
        let entries = match self.disk.list(path) {
            Ok(entries) => entries,
            Err(error) => return self.fault(path, &error.into()),
        };
        let mut found = false;
        for kind in [LogKind::Wal, LogKind::RaftLog] {
            let is_segment = |name: &str| kind.parse_file_name(name).is_some();
            let files: Vec<_> = entries
                .iter()
                .filter(|e| is_segment(&e.name))
                .map(|e| path.join(&e.name))
                .collect();
            if !files.is_empty() {
                found = true;
                self.chain(kind, path, &files)?;
            }
        }
        if found {
            return Ok(());
        }
        // A data directory has its log one deeper.
        match ["raft", "wal"].map(|log| path.join(log)).into_iter().find(|log| log.is_dir()) {
            Some(log) => self.path(&log),
            None => {
                let text =
                    format!("{}: this directory has no *.wal or *.rlog files", path.display());
                self.fault_text(path, &text)
            }
        }
    }

    /// The segments of a directory, as recovery sees them; one by one when it would see none.
    fn chain(&mut self, kind: LogKind, dir: &Path, files: &[PathBuf]) -> io::Result<()> {
        let needed_from = shown_from(kind, dir).unwrap_or(0);
        let chain = match Chain::read(&self.disk, kind, dir, needed_from) {
            Ok(chain) => chain,
            Err(error) => {
                let before = self.faults;
                files.iter().try_for_each(|file| self.file(file, None))?;
                // A bad header was named in its file's place; a missing segment has no file.
                return if self.faults == before { self.fault(dir, &error) } else { Ok(()) };
            }
        };
        let cut = cut_short(kind, dir, needed_from);
        self.is_cut = cut.is_some();
        for segment in &chain.segments {
            if self.is_released(&segment.path) {
                self.released(&segment.path)?;
            } else {
                self.file(&segment.path, segment.limit)?;
            }
        }
        if let Some(error) = cut {
            self.fault(dir, &error)?;
        }
        for path in &chain.superseded {
            self.note(path, "superseded by a newer segment; recovery removes it")?;
        }
        for path in &chain.leftovers {
            self.note(path, "a spare or temporary file; recovery removes it")?;
        }
        Ok(())
    }

    /// One segment; `limit` is where the next one takes over.
    fn file(&mut self, path: &Path, limit: Option<u64>) -> io::Result<()> {
        let opened = match self.disk.open(path, OpenMode::Read) {
            Ok(file) => SegmentReader::open(file, None),
            Err(error) => Err(error.into()),
        };
        let mut reader = match opened {
            Ok(reader) => reader,
            Err(error) => return self.fault(path, &error),
        };
        let header = *reader.header();
        if header.kind == LogKind::Manifest {
            let found = "a manifest (use manifest_dump)".to_owned();
            return self.fault(
                path,
                &WalError::WrongKind { path: path.into(), expected: "wal or rlog", found },
            );
        }
        self.header(&reader, limit)?;
        match limit {
            Some(limit) => self.continued(&mut reader, limit),
            None => self.newest(&mut reader),
        }
    }

    fn header(&mut self, reader: &SegmentReader, limit: Option<u64>) -> io::Result<()> {
        let h: &SegmentHeader = reader.header();
        let file = reader.path().display();
        let continues = (h.continues != LogPos::ZERO).then_some(h.continues);
        if self.args.json {
            let doc = json!({
                "type": "segment", "schema": 1, "file": file.to_string(), "kind": h.kind.extension(),
                "format_version": VERSION, "bytes": reader.file_len(), "segment": h.id, "first_index": h.first_index,
                "continues": continues.map(position), "born_durable_to": h.born_durable_to,
                "recycled_from": (h.recycled_from != 0).then_some(h.recycled_from), "limit": limit,
            });
            return writeln!(self.out, "{doc}");
        }
        writeln!(self.out, "segment {file}")?;
        writeln!(self.out, "  kind         {}, format version {VERSION}", h.kind.extension())?;
        writeln!(
            self.out,
            "  segment      {} of {} bytes, first index {}",
            h.id,
            reader.file_len(),
            h.first_index
        )?;
        match continues {
            Some(pos) => writeln!(self.out, "  continues    {pos}")?,
            None => writeln!(self.out, "  continues    none, this is the first segment")?,
        }
        writeln!(self.out, "  created      synced up to offset {}", h.born_durable_to)?;
        if h.recycled_from != 0 {
            writeln!(self.out, "  recycled     from segment {}", h.recycled_from)?;
        }
        Ok(())
    }

    /// A segment that a newer one continues: everything below `limit` must be valid, the rest does
    /// not count.
    fn continued(&mut self, reader: &mut SegmentReader, limit: u64) -> io::Result<()> {
        let path = reader.path().to_path_buf();
        let mut records = 0;
        while reader.offset() < limit {
            match reader.expect_record() {
                Ok(record) => {
                    records += 1;
                    self.record(&path, &record, false)?;
                }
                Err(error) => {
                    self.fault(reader.path(), &error)?;
                    if !self.resume(reader, limit)? {
                        break;
                    }
                }
            }
        }
        let end = reader.offset();
        if self.args.json {
            return self.show(&path, json!({
                "type": "end", "offset": end.min(limit), "records": records, "verdict": "continued", "limit": limit,
            }));
        }
        let rest = reader.file_len().saturating_sub(limit);
        let rest = if rest > 0 {
            format!("; the {rest} bytes after it are ignored")
        } else {
            String::new()
        };
        writeln!(self.out, "  @ {limit:<10} continued in the next segment; {records} records{rest}")
    }

    /// The newest segment (or a file alone): its end is judged by the watermarks.
    fn newest(&mut self, reader: &mut SegmentReader) -> io::Result<()> {
        let start = reader.offset();
        let end = loop {
            let end = match scan(reader, &mut |_| Ok(())) {
                Ok(end) => end,
                Err(error) => return self.fault(reader.path(), &error),
            };
            // What a node was just writing may have looked like damage.
            let was_written = end.is_damage() && reader.has_grown(&end).unwrap_or(false);
            reader.seek(start);
            if !was_written {
                break end;
            }
        };
        let damage = end.check(reader.path());
        let path = reader.path().to_path_buf();
        let mut records = 0;
        while damage.is_err() || reader.offset() < end.end {
            match reader.next_record() {
                Ok(Ok(record)) => {
                    records += 1;
                    self.record(&path, &record, end.watermark.durable_to == record.pos)?;
                }
                Ok(Err(_)) if damage.is_ok() => break,
                Ok(Err(fault)) => {
                    let limit = end.watermark.durable_to.offset();
                    if reader.offset() == end.end {
                        if let Err(error) = &damage {
                            self.fault(reader.path(), error)?;
                        }
                    } else if reader.offset() < limit {
                        let offset = reader.offset();
                        let text =
                            format!("{}: also corrupt at offset {offset}: {fault}", path.display());
                        self.fault_text(&path, &text)?;
                    } else {
                        break;
                    }
                    if !self.resume(reader, u64::MAX)? {
                        break;
                    }
                }
                Err(error) => return self.fault(reader.path(), &error.into()),
            }
        }
        self.end(reader, &end, records)
    }

    /// Seeks to the next valid group after damage. Returns whether there is one below `limit`.
    fn resume(&mut self, reader: &mut SegmentReader, limit: u64) -> io::Result<bool> {
        let from = reader.offset();
        match reader.find_group(from + 8) {
            Ok(Some(found)) if found.group.offset() < limit => {
                let to = found.group.offset();
                reader.seek(to);
                self.note(
                    reader.path(),
                    &format!("skipped {} bytes to the next valid group", to - from),
                )?;
                Ok(true)
            }
            Ok(_) => Ok(false),
            Err(error) => self.fault(reader.path(), &error.into()).map(|()| false),
        }
    }

    fn end(&mut self, reader: &mut SegmentReader, end: &ScanEnd, records: u64) -> io::Result<()> {
        if self.is_released(reader.path()) {
            return self.released(reader.path());
        }
        reader.seek(end.end);
        let rest_is_zero = match reader.rest_is_zero() {
            Ok(zero) => zero,
            Err(error) => return self.fault(reader.path(), &error.into()),
        };
        let grows = !rest_is_zero && reader.has_grown(end).unwrap_or(false);
        if grows {
            self.note(reader.path(), "a running node has added records since this file was read")?;
        }
        let recycled_from = reader.header().recycled_from;
        let verdict = match (end.is_damage() || self.is_cut, rest_is_zero || grows) {
            (true, _) => "damaged",
            (false, true) => "clean",
            (false, false) if recycled_from != 0 => "stale",
            (false, false) => "torn",
        };
        let (offset, durable_to) = (end.end, end.watermark.durable_to.offset());
        if self.args.json {
            return self.show(reader.path(), json!({
                "type": "end", "offset": offset, "records": records, "verdict": verdict,
                "durable_to": position(end.watermark.durable_to),
                "fault": (verdict != "clean").then(|| json!({
                    "offset": offset, "expected": end.fault.expected(), "found": end.fault.found(),
                })),
            }));
        }
        match end.fault.is_clean_end() {
            true => {
                writeln!(self.out, "  @ {offset:<10} end of the records: {}", end.fault.found())?
            }
            false => writeln!(self.out, "  @ {offset:<10} end of the records: {}", end.fault)?,
        }
        writeln!(
            self.out,
            "  durable      up to offset {durable_to}, according to the group at {}",
            end.watermark.group.offset()
        )?;
        let bytes = reader.file_len().saturating_sub(offset);
        match verdict {
            "damaged" => return writeln!(self.out, "  DAMAGED: recovery refuses this log"),
            "torn" => writeln!(
                self.out,
                "  note: torn write: recovery removes {bytes} bytes at offset {offset}, which were never known to be durable"
            )?,
            "stale" => writeln!(
                self.out,
                "  note: {bytes} bytes follow, old records of segment {recycled_from} or a torn write; recovery \
                 removes them"
            )?,
            _ => {}
        }
        writeln!(self.out, "  valid: {records} records")
    }

    /// Prints a JSON document with the file added.
    fn show(&mut self, path: &Path, mut shown: Value) -> io::Result<()> {
        shown["file"] = path.display().to_string().into();
        writeln!(self.out, "{shown}")
    }

    /// Prints a record as text lines or as a JSON document. `is_marked`: everything before this
    /// record is known to be durable.
    fn record(&mut self, path: &Path, record: &Record<'_>, is_marked: bool) -> io::Result<()> {
        if self.args.json {
            return self.show(path, self.record_json(record));
        }
        if is_marked {
            writeln!(self.out, "  ------------ known to be durable up to here")?;
        }
        let at = record.pos.offset();
        let (index, aux, bytes) = (record.index, record.aux, record.payload.len());
        let what = match record.kind {
            RecordKind::Group => format!("durable to {}", LogPos(aux)),
            RecordKind::Data if aux == 0 => format!("index {index}, {bytes} bytes"),
            RecordKind::Data => format!("index {index}, term {aux}, {bytes} bytes"),
            RecordKind::Truncate => format!("from index {index}"),
            RecordKind::State => format!("slot {index}, format {aux}, {bytes} bytes"),
        };
        writeln!(self.out, "  @ {at:<10} {:<8} {what}", record.kind.name())?;
        if self.args.decode {
            for line in decoded(record) {
                writeln!(self.out, "{:23}{line}", "")?;
            }
        }
        Ok(())
    }

    fn record_json(&self, record: &Record<'_>) -> Value {
        let mut doc = json!({
            "type": "record", "offset": record.pos.offset(), "kind": record.kind.name(), "bytes": record.payload.len(),
        });
        match record.kind {
            RecordKind::Group => doc["durable_to"] = position(LogPos(record.aux)),
            RecordKind::Data => {
                doc["index"] = record.index.into();
                doc["term"] = record.aux.into();
            }
            RecordKind::Truncate => doc["from"] = record.index.into(),
            RecordKind::State => {
                doc["slot"] = record.index.into();
                doc["format"] = record.aux.into();
            }
        }
        if self.args.decode {
            decode_json(record, &mut doc);
        }
        doc
    }

    fn note(&mut self, path: &Path, text: &str) -> io::Result<()> {
        if self.args.json {
            return self.show(path, json!({ "type": "note", "note": text }));
        }
        writeln!(self.out, "  note: {}: {text}", path.display())
    }

    fn fault(&mut self, path: &Path, error: &WalError) -> io::Result<()> {
        if error.is_corruption() && self.is_released(path) {
            return self.released(path);
        }
        self.fault_text(path, &error.to_string())
    }

    /// Whether a segment that was there is gone: a node that runs has released it, and may have
    /// recycled its file. (No id is used twice.)
    fn is_released(&self, path: &Path) -> bool {
        matches!(self.disk.exists(path), Ok(false))
    }

    fn released(&mut self, path: &Path) -> io::Result<()> {
        self.note(path, "a running node has released this segment and may have reused its file")
    }

    /// Faults go to stderr, and in their place to stdout.
    fn fault_text(&mut self, path: &Path, text: &str) -> io::Result<()> {
        self.faults += 1;
        if self.args.json {
            self.show(path, json!({ "type": "fault", "error": text }))?;
        } else {
            writeln!(self.out, "  FAULT: {text}")?;
        }
        self.out.flush()?;
        eprintln!("wal_dump: {text}");
        Ok(())
    }
}

fn position(pos: LogPos) -> Value {
    json!({ "segment": pos.segment(), "offset": pos.offset() })
}

/// The payload in words, one line an operation.
fn decoded(record: &Record<'_>) -> Vec<String> {
    match record.kind {
        RecordKind::Data => match BatchRef::parse(record.payload) {
            Ok(batch) => batch_lines(&batch),
            Err(error) => vec![format!("not a batch: {error}")],
        },
        RecordKind::State => {
            let line =
                state_line(record).unwrap_or_else(|| format!("\"{}\"", text(record.payload)));
            vec![line]
        }
        RecordKind::Group | RecordKind::Truncate => Vec::new(),
    }
}

fn batch_lines(batch: &BatchRef<'_>) -> Vec<String> {
    let mut lines = Vec::new();
    if batch.client_id() != 0 {
        lines.push(format!(
            "client {}, sequence {}, acked below {}",
            batch.client_id(),
            batch.client_sequence(),
            batch.acked_below()
        ));
    }
    lines.extend(batch.conditions().map(|c| format!("if \"{}\" {}", text(c.key), c.expect)));
    lines.extend(batch.ops().map(|op| match op {
        Op::Put { key, value } => {
            let shown = text(&value[..value.len().min(VALUE_SHOWN_BYTES)]);
            let more = value.len().saturating_sub(VALUE_SHOWN_BYTES);
            let more = if more > 0 { format!(" … {more} more bytes") } else { String::new() };
            format!("put \"{}\" = \"{shown}\"{more}", text(key))
        }
        Op::Delete { key } => format!("delete \"{}\"", text(key)),
        Op::DeleteRange { start, end } => {
            format!("delete range \"{}\" to \"{}\"", text(start), text(end))
        }
        Op::Txn(encoded) => {
            format!(
                "transaction of {} bytes: {}",
                encoded.len(),
                txn_text(encoded, VALUE_SHOWN_BYTES)
            )
        }
        Op::NoOp if let Some(mark) = batch.time_mark() => {
            format!("time mark: sequence number {} at {}", mark.seq, show_time(mark.unix_ms))
        }
        Op::NoOp => "no-op".to_owned(),
        Op::Register => "register a session".to_owned(),
        Op::Membership(encoded) => match Membership::decode(encoded) {
            Ok(membership) => format!("membership: {}", members_text(&membership)),
            Err(error) => format!("not a membership: {error}"),
        },
        Op::Access(change) => format!("users: {}", access_text(change)),
        Op::Floor(floor) => format!("history floor: {floor}"),
        Op::Lease(encoded) => format!("leases: {}", lease_text(encoded)),
        Op::Keys(encoded) => format!("keys: {}", keys_text(encoded)),
    }));
    lines
}

/// A transaction as `beachctl txn` reads it. A value of more than `shown` bytes is cut, and ends
/// with `...`.
fn txn_text(encoded: &[u8], shown: usize) -> String {
    match Txn::decode(encoded) {
        Ok(mut txn) => {
            cut_values(&mut txn, shown);
            to_text(&txn)
        }
        Err(error) => format!("not a transaction: {error}"),
    }
}

fn cut_values(txn: &mut Txn, shown: usize) {
    let cut = |value: &mut Vec<u8>| {
        if value.len() > shown {
            value.truncate(shown);
            value.extend_from_slice(b"...");
        }
    };
    for compare in &mut txn.compares {
        if let CompareTarget::Value(value) = &mut compare.target {
            cut(value);
        }
    }
    for op in txn.then_ops.iter_mut().chain(&mut txn.else_ops) {
        match op {
            TxnOp::Put { value, .. } | TxnOp::Update { value: Some(value), .. } => cut(value),
            TxnOp::Txn(txn) => cut_values(txn, shown),
            _ => {}
        }
    }
}

/// `None`: the slot or its format is not known.
fn state_line(record: &Record<'_>) -> Option<String> {
    let (format, payload) = (record.aux, record.payload);
    Some(match record.index {
        SLOT_HARD_STATE => {
            let state = decode_hard_state(format, payload)?;
            let vote = state.vote.map_or("no node".to_owned(), |vote| format!("node {vote}"));
            format!("hard state: term {}, voted for {vote}", state.term)
        }
        SLOT_BASELINE => {
            let (index, term) = decode_baseline(format, payload)?;
            format!("baseline: released up to index {index}, term {term}")
        }
        SLOT_MEMBERSHIP => {
            let (index, membership) = decode_membership(format, payload)?;
            format!("membership at index {index}: {}", members_text(&membership))
        }
        SLOT_CLUSTER => format!("cluster uid: {}", decode_cluster(format, payload)?),
        SLOT_COMMIT => {
            let CommitRecord { commit, last: (last, term) } = decode_commit(format, payload)?;
            format!("committed up to index {commit}; the log ends at index {last}, term {term}")
        }
        _ => return None,
    })
}

fn decode_json(record: &Record<'_>, doc: &mut Value) {
    match (record.kind, record.index) {
        (RecordKind::Data, _) => match BatchRef::parse(record.payload) {
            Ok(batch) => {
                doc["client"] = batch.client_id().into();
                doc["client_sequence"] = batch.client_sequence().into();
                doc["acked_below"] = batch.acked_below().into();
                if batch.has_conditions() {
                    doc["conditions"] = conditions_json(&batch);
                }
                doc["ops"] = batch.ops().map(op_json).collect();
                if let Some(mark) = batch.time_mark() {
                    doc["ops"][0]["time_mark"] = json!(mark);
                }
            }
            Err(error) => doc["not_a_batch"] = error.to_string().into(),
        },
        (RecordKind::State, SLOT_HARD_STATE) => {
            if let Some(state) = decode_hard_state(record.aux, record.payload) {
                let vote = state.vote.map(replica_json);
                doc["hard_state"] = json!({ "term": state.term.0, "vote": vote });
            }
        }
        (RecordKind::State, SLOT_BASELINE) => {
            if let Some((index, term)) = decode_baseline(record.aux, record.payload) {
                doc["baseline"] = json!({ "index": index.0, "term": term.0 });
            }
        }
        (RecordKind::State, SLOT_MEMBERSHIP) => {
            if let Some((index, membership)) = decode_membership(record.aux, record.payload) {
                let members = membership_json(&membership);
                doc["membership"] = json!({ "index": index.0, "members": members });
            }
        }
        (RecordKind::State, SLOT_CLUSTER) => {
            if let Some(cluster) = decode_cluster(record.aux, record.payload) {
                doc["cluster_uid"] = cluster.to_string().into();
            }
        }
        (RecordKind::State, SLOT_COMMIT) => {
            if let Some(record) = decode_commit(record.aux, record.payload) {
                let (last, term) = record.last;
                doc["commit"] =
                    json!({ "index": record.commit.0, "last_index": last.0, "last_term": term.0 });
            }
        }
        _ => {}
    }
}

fn op_json(op: Op<'_>) -> Value {
    match op {
        Op::Put { key, value } => json!({ "op": "put", "key": text(key), "value": text(value) }),
        Op::Delete { key } => json!({ "op": "delete", "key": text(key) }),
        Op::DeleteRange { start, end } => {
            json!({ "op": "delete_range", "start": text(start), "end": text(end) })
        }
        Op::Txn(encoded) => json!({ "op": "txn", "txn": txn_text(encoded, usize::MAX) }),
        Op::NoOp => json!({ "op": "no_op" }),
        Op::Register => json!({ "op": "register" }),
        Op::Membership(encoded) => match Membership::decode(encoded) {
            Ok(membership) => {
                json!({ "op": "membership", "members": membership_json(&membership) })
            }
            Err(error) => json!({ "op": "membership", "error": error.to_string() }),
        },
        Op::Access(change) => json!({ "op": "access", "change": access_text(change) }),
        Op::Floor(floor) => json!({ "op": "floor", "seq": floor.0 }),
        Op::Lease(encoded) => json!({ "op": "lease", "change": lease_text(encoded) }),
        Op::Keys(encoded) => json!({ "op": "keys", "change": keys_text(encoded) }),
    }
}

fn replica_json(replica: ReplicaId) -> Value {
    json!({ "node": replica.node.0, "incarnation": format!("{:016x}", replica.incarnation) })
}

/// `node 1.… voter "peer" "client"`, with commas between them.
fn members_text(membership: &Membership) -> String {
    let member = |m: &Member| {
        let (peer, client) = (&m.peer_address, &m.client_address);
        format!("node {} {} \"{peer}\" \"{client}\"", m.replica, m.role.name())
    };
    let members: Vec<String> = membership.members().map(member).collect();
    if members.is_empty() { "no members".to_owned() } else { members.join(", ") }
}

fn text(bytes: &[u8]) -> String {
    bytes.escape_ascii().to_string()
}
