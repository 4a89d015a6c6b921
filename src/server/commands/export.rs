//! `beachd export`: the keys of a prefix in a backup or an archive, for `beachctl import`.
//!
//! The data is unpacked into a private temporary directory, which is removed even after a signal.

use super::restore::{archives, files, parse_moment, print_progress};
use beachdb_archive::chain;
use beachdb_base::LeaseId;
use beachdb_base::backup::LiveKey;
use beachdb_base::timeline::Moment;
use beachdb_env::os::{path_parser, special_files};
use beachdb_env::{Env, IoError, Timer};
use beachdb_node::{Export, RestoreError};
use beachdb_terminal::json::{Line, exported_pair};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use std::error::Error;
use std::ffi::OsString;
use std::io::{self, BufWriter, Write};
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tempfile::TempDir;

/// A signal ends the command within this time.
const SIGNAL_DELAY: Duration = Duration::from_millis(100);

/// The arguments of `beachd export`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  beachd export --from /var/lib/beachd-archive --at '10m ago' app/ > app.ndjson
  beachctl import --if-absent --skip-leased app.ndjson

The command needs no running node. It unpacks all data into $TMPDIR, and removes it at the end.
Exit codes: 0 done, 1 failed, and the output is incomplete, 2 usage error.")]
pub struct ExportArgs {
    /// Only the keys that begin with these bytes, as typed [default: all keys]
    #[arg(default_value = "", hide_default_value = true)]
    pub prefix: OsString,
    /// Backup file or archive; pass - to read a backup from stdin
    #[arg(long, value_name = "PATH", value_parser = path_parser())]
    pub from: PathBuf,
    /// The keys of this revision, or of a time such as 2026-03-01T02:00Z or '10m ago' [default: the
    /// newest ones]
    #[arg(long, value_name = "REVISION", value_parser = parse_moment)]
    pub at: Option<Moment>,
}

/// A temporary directory, and the timer that removes it after a signal.
struct Scratch {
    dir: Arc<Mutex<Option<TempDir>>>,
    path: PathBuf,
    _timer: Option<Timer>,
}

impl Scratch {
    fn new(env: &Env) -> io::Result<Self> {
        let received = Arc::new(AtomicUsize::new(0));
        for signal in [SIGHUP, SIGINT, SIGTERM] {
            signal_hook::flag::register_usize(signal, Arc::clone(&received), signal as usize)?;
        }

        let mut builder = tempfile::Builder::new();
        let dir =
            builder.prefix("beachd-export-").permissions(special_files::owner_only()).tempdir()?;
        let path = dir.path().to_owned();
        let dir = Arc::new(Mutex::new(Some(dir)));
        let shared = Arc::clone(&dir);
        let end_after_signal = move || {
            let signal = received.load(Ordering::Relaxed) as i32;
            if signal == 0 {
                return SIGNAL_DELAY;
            }
            let mut dir = shared.lock().expect("no holder panics");
            drop(dir.take());
            std::process::exit(128 + signal)
        };
        let _timer = env.jobs.start_timer(SIGNAL_DELAY, Box::new(end_after_signal));
        Ok(Self { dir, path, _timer })
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        drop(self.dir.lock().expect("no holder panics").take());
    }
}

/// Runs the command.
pub fn run(args: &ExportArgs, env: &Env, out: &mut dyn Write) -> Result<(), Box<dyn Error>> {
    let scratch = Scratch::new(env)
        .map_err(|error| format!("cannot create a directory in $TMPDIR: {error}"))?;
    let (from, prefix) = (&args.from, args.prefix.as_encoded_bytes());
    let export = Export { from, scratch: &scratch.path, prefix, moment: args.at };

    let mut out = BufWriter::new(out);
    let (mut count, mut leased) = (0_u64, 0_u64);
    let print = |key: &LiveKey<'_>| {
        let mut document = exported_pair(key.key, key.value);
        if key.version.lease != LeaseId::ZERO {
            document["lease"] = key.version.lease.0.into();
            leased += 1;
        }
        count += 1;
        let failed = |source| IoError { op: "write", path: "stdout".into(), offset: None, source };
        writeln!(out, "{}", Line(&document)).map_err(|error| RestoreError::Io(failed(error)))
    };

    let folders = chain::folders(&env.disk, from);
    let exported = if folders.is_empty() {
        let mut backup = files::open_backup(env, from, print_progress)
            .map_err(|why| format!("{}: {why}", from.display()))?;
        backup.export(env, &export, print).map(|choice| (choice, Vec::new()))
    } else {
        archives::with_source(env, from, folders, print_progress, |it| {
            it.export(&export, print).map(Some)
        })
    };
    let (choice, warnings) = match exported {
        Err(RestoreError::Io(error)) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(()),
        exported => exported?,
    };
    out.flush()?;

    warnings.iter().for_each(|warning| print_progress(&format!("warning: {warning}")));
    choice.iter().flat_map(|choice| &choice.note).for_each(|note| print_progress(note));
    if leased > 0 {
        print_progress(&format!(
            "{leased} keys have a lease, so import will need --skip-leased or --drop-leases"
        ));
    }
    if count == 0 && (prefix.contains(&b'*') || prefix.contains(&b'\\')) {
        print_progress("the prefix is taken as typed, without patterns or escapes");
    }
    let revision = choice.map(|choice| format!(" of revision {}", choice.seq)).unwrap_or_default();
    print_progress(&format!("exported {count} keys{revision}"));
    Ok(())
}
