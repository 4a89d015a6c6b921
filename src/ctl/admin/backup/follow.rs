//! backup --follow: runs an [`Archiver`] until it is stopped.
//!
//! ```text
//!  one thread for each node   reports the progress, twice a second
//!  the main thread            chooses the cluster, and copies a piece each second
//!  one thread                 takes bases, and removes old chains
//!  two threads                run --after: one on bases, one on pieces
//! ```
//!
//! Invariants:
//! - Only a split, a signal, or a refusal at the start ends the command. After any other failure,
//!   it reports the cause, and repeats the step.
//! - The process may end at any moment, because a file counts only after it has its name.

use super::after::AfterCommand;
use super::notes::Complaints;
use super::{Pace, explain};
use crate::cli::args::Backup;
use crate::cluster::queries::get;
use crate::cluster::session::Session;
use crate::process::signals::Signals;
use crate::text::exit::Exit;
use crate::text::output::{Failure, Output};
use beachdb_archive::archiver::{Archiver, Event, Link, Members, Options, PIECE_NS, REPORT_NS};
use beachdb_archive::folder::Folder;
use beachdb_base::ClusterUid;
use beachdb_base::archive::{ArchiveRead, Report};
use beachdb_base::timeline::show_time;
use beachdb_client::{Client, ClientOptions, block_on};
use beachdb_env::os::{self, OsClock, OsDisk, OsRandom};
use beachdb_env::{Clock, Disk, Random};
use bytes::Bytes;
use serde_json::json;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

const HOUR_MS: u64 = 3_600_000;
/// The pause of a thread that has nothing to do.
const IDLE: Duration = Duration::from_millis(100);
/// After a signal, the command of `--after` may continue for this long.
const LAST_UPLOADS: Duration = Duration::from_secs(10);
/// The file with the number that identifies an archive in reports.
const ID_FILE: &str = ".id";

const SPLIT: &str = "the cluster has several regions, and an archive needs a single one. The archive \
                     ends before the split; use beachctl backup FILE from now on";

/// What the threads share.
struct Shared {
    members: Arc<Members>,
    /// The options of all clients, without endpoints.
    options: ClientOptions,
    /// The archiver of the chosen cluster.
    current: Mutex<Option<Arc<Archiver>>>,
}

impl Shared {
    fn archiver(&self) -> Option<Arc<Archiver>> {
        self.current.lock().expect("no holder panics").clone()
    }

    fn is_current(&self, archiver: &Arc<Archiver>) -> bool {
        self.archiver().is_some_and(|current| Arc::ptr_eq(&current, archiver))
    }
}

/// The connections of one thread.
struct Connections {
    options: ClientOptions,
    clients: BTreeMap<String, Client>,
    pace: Pace,
}

impl Connections {
    fn new(shared: &Shared, rate: u64) -> Self {
        Self { options: shared.options.clone(), clients: BTreeMap::new(), pace: Pace::new(rate) }
    }
}

impl Link for Connections {
    async fn get(&mut self, address: &str, key: Vec<u8>) -> Result<Bytes, String> {
        // A client stays with its first cluster, so it is replaced after every failure.
        let options = || ClientOptions { endpoints: vec![address.into()], ..self.options.clone() };
        let client =
            self.clients.remove(address).map_or_else(|| Client::with_options(options()), Ok);
        let mut client = client.map_err(|error| error.to_string())?;

        self.pace.wait();
        let value = get(&mut client, &key).map_err(|error| error.to_string())?;
        self.pace.count(value.len());
        self.clients.insert(address.into(), client);
        Ok(value)
    }
}

pub(super) fn run(session: &mut Session, args: &Backup) -> Result<(), Failure> {
    let dir = &args.file;
    if dir.as_os_str() == "-" {
        return Err(Failure::Usage("--follow writes a directory, so it cannot use stdout".into()));
    }
    check_rights(session)?;

    // The files of the command given with --after are private, too.
    os::special_files::tighten_umask();
    os::ignore_file_size_signal();
    let archive = archive_id(dir).map_err(|error| Failure::cannot("use", dir, error))?;
    let signals = Signals::catch()?;
    let clock: Arc<dyn Clock> = Arc::new(OsClock::new());
    let shared = Arc::new(Shared {
        members: Arc::new(Members::new(session.global.endpoints.clone(), Arc::clone(&clock))),
        options: session.options(&[]),
        current: Mutex::default(),
    });

    let mut link = Connections::new(&shared, u64::MAX);
    let mut reporters = BTreeMap::new();
    let mut after: Option<Arc<AfterCommand>> = None;
    let mut complaints = Complaints::new("the log");
    let mut due = Instant::now();
    loop {
        // 1. Members come and go, and a restore replaces the cluster.
        start_reporters(&shared, &mut reporters);
        let current = shared.archiver();
        match shared.members.choose_cluster() {
            Some(uid) if current.is_none_or(|current| current.folder().uid() != uid) => {
                match start(session.out, &shared, &clock, args, (uid, archive)) {
                    Ok(command) => after = command,
                    Err(why) => complaints.add(&why),
                }
            }
            Some(_) => {}
            None => shared.members.failures().iter().for_each(|why| complaints.add(why)),
        }

        // 2. A slow piece does not delay the next one.
        if let Some(archiver) = shared.archiver().filter(|_| due <= Instant::now()) {
            let interval = Duration::from_nanos(PIECE_NS);
            due = Instant::now()
                + after.as_ref().map_or(interval, |it| it.stretch(&archiver, interval));
            match block_on(archiver.copy_piece(&mut link)) {
                Ok(Some(Event::Split)) => return Err(Failure::Failed(SPLIT.into())),
                Ok(event) => {
                    complaints.end();
                    event.into_iter().for_each(|event| show(session.out, &archiver, event));
                }
                Err(error) => complaints.add(&error.to_string()),
            }
        }

        // 3. A last piece lets a cluster that is shut down lose nothing.
        let pause = due.checked_duration_since(Instant::now()).unwrap_or(IDLE).min(IDLE);
        if signals.wait(pause).is_some() {
            drop(signals);
            if let Some(archiver) = shared.archiver() {
                if let Err(error) = block_on(archiver.copy_piece(&mut link)) {
                    complaints.add(&error.to_string());
                }
                wait_for_uploads(&archiver);
            }
            *shared.current.lock().expect("no holder panics") = None;
            return Ok(());
        }
    }
}

/// Gives the command of `--after` a moment for the last files.
fn wait_for_uploads(archiver: &Archiver) {
    let deadline = Instant::now() + LAST_UPLOADS;
    while archiver.with_uploads(|it| it.next_piece().or(it.next_base())).flatten().is_some() {
        if Instant::now() >= deadline {
            return eprintln!("beachctl: --after has not finished; the next run will continue");
        }
        thread::sleep(IDLE);
    }
}

/// Refuses a login or a version that can never work. Nodes that are down may return.
fn check_rights(session: &mut Session) -> Result<(), Failure> {
    let key = ArchiveRead::Report(Report::default()).key();
    let reply = session.client().and_then(|client| get(client, &key));
    session.disconnect();
    match reply {
        Ok(_) => Ok(()),
        Err(error) if Exit::of(&error) == Exit::NotServed => Ok(()),
        Err(error) => Err(explain(error.into())),
    }
}

/// Creates the archive if it is missing, and returns its number. Archivers of one archive share it,
/// so a restarted one replaces the reports of its predecessor.
fn archive_id(dir: &Path) -> std::io::Result<u64> {
    OsDisk::new().create_dir_all(dir).map_err(|error| error.source)?;
    let path = dir.join(ID_FILE);
    let stored = std::fs::read_to_string(&path).ok().and_then(|text| text.trim().parse().ok());
    if let Some(id @ 1..) = stored {
        return Ok(id);
    }
    let id = OsRandom::new().next_u64().max(1);
    std::fs::write(path, format!("{id}\n")).map(|()| id)
}

/// Gives each address a thread, so that a node that hangs delays no report to the others.
fn start_reporters(shared: &Arc<Shared>, reporters: &mut BTreeMap<String, JoinHandle<()>>) {
    reporters.retain(|_, thread| !thread.is_finished());
    for address in shared.members.addresses() {
        let shared = Arc::clone(shared);
        reporters.entry(address.clone()).or_insert_with(|| {
            thread::spawn(move || {
                let mut link = Connections::new(&shared, u64::MAX);
                while shared.members.addresses().contains(&address) {
                    let report = shared.archiver().map(|it| it.report()).unwrap_or_default();
                    // The members keep the result, and the main thread shows failures that matter.
                    drop(block_on(shared.members.report(&mut link, &address, report)));
                    thread::sleep(Duration::from_nanos(REPORT_NS));
                }
            })
        });
    }
}

/// Starts the archiver of a cluster. The threads of the previous one end by themselves.
fn start(
    out: Output,
    shared: &Arc<Shared>,
    clock: &Arc<dyn Clock>,
    args: &Backup,
    (uid, archive): (ClusterUid, u64),
) -> Result<Option<Arc<AfterCommand>>, String> {
    let folder = Folder::new(Arc::new(OsDisk::new()), args.file.join(uid.to_string()), uid);
    let after = args.after.as_ref().map(|command| Arc::new(AfterCommand::new(command, &folder)));
    let options = Options {
        keep_ms: args.keep.map(|keep| keep.as_millis().try_into().unwrap_or(u64::MAX)),
        base_ms: HOUR_MS,
        archive,
        writer: OsRandom::new().next_u64(),
        uploads: after.as_ref().map(|after| after.read_journal()),
    };
    let archiver = Archiver::open(folder, Arc::clone(&shared.members), Arc::clone(clock), options);
    let archiver = Arc::new(archiver.map_err(|error| error.to_string())?);
    *shared.current.lock().expect("no holder panics") = Some(Arc::clone(&archiver));
    eprintln!(
        "beachctl: archiving the cluster with uid {uid} in {}",
        archiver.folder().dir().display()
    );

    for are_bases in [true, false] {
        let Some(after) = after.clone() else { break };
        let (shared, archiver) = (Arc::clone(shared), Arc::clone(&archiver));
        thread::spawn(move || after.run(&archiver, are_bases, || shared.is_current(&archiver)));
    }

    let (shared, journal, rate, wait) = (Arc::clone(shared), after.clone(), args.rate, args.wait);
    thread::spawn(move || {
        let mut complaints = Complaints::new("a base");
        while shared.is_current(&archiver) {
            // A new connection for each base ends the node's pin after a failure.
            let mut link = Connections::new(&shared, rate);
            link.options.timeout = link.options.timeout.max(wait);
            let on_event = |event| {
                match (event, &journal) {
                    (Event::Removed(_), Some(journal)) => journal.shorten_journal(&archiver),
                    (Event::Base(_), _) => complaints.end(),
                    _ => {}
                }
                show(out, &archiver, event);
            };
            if let Err(error) = block_on(archiver.keep_bases(&mut link, on_event)) {
                complaints.add(&error.to_string());
            }
            drop(link);
            thread::sleep(IDLE);
        }
    });
    Ok(after)
}

/// New bases and removals are results, and the other events are warnings.
fn show(out: Output, archiver: &Archiver, event: Event) {
    let path = |name| archiver.folder().path(name).display().to_string();
    let (text, document) = match event {
        Event::Base(base) => {
            let file = path(beachdb_archive::folder::FileName::base(base.index));
            let time = show_time(base.unix_ms);
            let text = format!("OK {file} is a base at revision {} of {time}", base.revision);
            (text, json!({"base": file, "last_seq": base.revision.0, "time": time}))
        }
        Event::Removed(kept) => {
            let file = path(kept);
            (format!("OK the chains before {file} are removed"), json!({"removed_before": file}))
        }
        Event::Gap(after) => {
            return eprintln!(
                "beachctl: the archive has a gap, because no member's log continues it after entry {after}; \
                 it continues at a later base"
            );
        }
        Event::FileMissing(before) => {
            return eprintln!(
                "beachctl: the archive has a gap, because the file with entry {before} is missing; \
                 taking a new base"
            );
        }
        Event::Damaged(name) => {
            return eprintln!("beachctl: {} is damaged, so it counts as missing", path(name));
        }
        Event::Split => return,
    };
    // The archive matters more than the reader of these lines.
    drop(out.line(&text, &document));
}
