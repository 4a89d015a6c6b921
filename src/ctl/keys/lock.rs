//! lock: waits for a lock, and holds it while a command runs, or until a signal.
//!
//! ```text
//!  a renewal is sent     the next one      SIGTERM   SIGKILL   the lease can expire, unless a
//!  ├─────────────────────┼─────────────────┼─────────┼─────────┤ later renewal is acknowledged
//!  0                     1/3               2/3       5/6       1 TTL
//! ```
//!
//! Invariants:
//! - The process group of the command is empty or has received SIGKILL before the lock is released,
//!   and before its lease can have expired.
//! - If the lock is lost, this also holds for the command's descendants in other groups.
//! - The main thread sends no request while the command runs, so a network that hangs cannot delay
//!   the signals.
#![allow(clippy::disallowed_methods, reason = "a tool times itself")]

use super::lease::note_raised_ttl;
use crate::cli::args::{Holding, Lock as Args};
use crate::cli::backslashes::Backslashes;
use crate::cluster::session::Session;
use crate::process::job::{self, Job, not_started};
use crate::process::signals::{self, Signals};
use crate::text::document::add_key;
use crate::text::escapes;
use crate::text::output::Failure;
use crate::text::readable::{quote, show};
use beachdb_client::{ErrorCode, LeaseState, Lock};
use beachdb_env::os;
use serde_json::json;
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// How often the main thread checks the lease.
const TICK: Duration = Duration::from_millis(50);
/// How long the process group may outlive its command. A compressor may still be writing the
/// command's output.
const LINGER: Duration = Duration::from_secs(10);
/// The time between SIGTERM and SIGKILL if the lock is known to be lost. The next holder may be
/// running already.
const SHORT_GRACE: Duration = Duration::from_millis(500);

pub fn run(session: &mut Session, args: &Args) -> Result<(), Failure> {
    hold(session, &name(&args.name, args.backslashes)?, b"", &args.holding)
}

/// The name of a lock or an election.
pub(super) fn name(text: &str, backslashes: Backslashes) -> Result<Vec<u8>, Failure> {
    if text.is_empty() {
        return Err(Failure::Usage("NAME must not be empty".into()));
    }
    backslashes.key("NAME", text, false)
}

/// Acquires the lock `name` with a key that has `value`, holds it as `args` say, and releases it.
pub(super) fn hold(
    session: &mut Session,
    name: &[u8],
    value: &[u8],
    args: &Holding,
) -> Result<(), Failure> {
    let signals = Signals::catch().map_err(|e| not_started("cannot catch signals", &e))?;
    let lock = acquire(session, &signals, (name, value), args)?;
    let result = match args.command.is_empty() {
        true => hold_until_signal(&lock, session, &signals),
        false => hold_while_running(&lock, args, &signals),
    };
    // From here on, a second Ctrl-C ends this program at once.
    drop(signals);
    let ttl = lock.lease().ttl();
    if let Err(e) = lock.unlock() {
        let ttl = beachdb_base::units::show_duration(ttl);
        eprintln!("beachctl: the lock may remain until its TTL of {ttl} has passed: {e}");
    }
    result
}

/// Waits in another thread, so that this one can leave the queue after a signal.
fn acquire(
    session: &mut Session,
    signals: &Signals,
    (name, value): (&[u8], &[u8]),
    args: &Holding,
) -> Result<Lock, Failure> {
    let client = session.client_for(&[name, b"/"].concat())?;
    let contender = client.contend(name, value, args.ttl)?;
    note_raised_ttl(args.ttl, contender.lease().ttl());
    let lease = contender.lease().id();
    let wait = args.wait.unwrap_or(Duration::MAX);
    let mut sibling = client.sibling();
    let (done, is_done) = mpsc::channel();
    let started = os::spawn("lock".into(), move || {
        // After a signal there is no receiver.
        drop(done.send(contender.try_acquire(&mut sibling, wait)));
        signals::wake();
    });
    started.map_err(|e| not_started("cannot start a thread", &e))?;
    loop {
        if let Ok(acquired) = is_done.try_recv() {
            let busy = || format!("{} is held by another client", quote(name));
            return acquired?.ok_or_else(|| Failure::Failed(busy()));
        }
        if let Some(signal) = signals.wait(Duration::MAX) {
            // If this fails, the lease expires after this program has ended.
            drop(client.revoke_lease(lease));
            return Err(Failure::Status(job::code_of_signal(signal as i32)));
        }
    }
}

/// Whether the cluster has reported that the lock is lost. The first call starts a watch of the
/// lock's key.
fn is_gone(lock: &Lock) -> bool {
    lock.lease().wait_lost(Duration::ZERO) == LeaseState::Ended
}

fn lost(lock: &Lock, consequence: &str) -> Failure {
    let key = quote(lock.key());
    let why = match lock.lease().renewal_error() {
        Some(e) if is_gone(lock) && e.code() == Some(ErrorCode::WrongCluster) => {
            format!("is lost ({e})")
        }
        _ if is_gone(lock) => {
            "is lost, because its lease has ended or its key was deleted or changed".into()
        }
        Some(e) => format!("may be lost, because its lease was not renewed in time ({e})"),
        None => "may be lost, because its lease was not renewed in time".into(),
    };
    Failure::LockLost(format!("the lock {key} {why}{consequence}"))
}

fn hold_until_signal(lock: &Lock, session: &Session, signals: &Signals) -> Result<(), Failure> {
    let fence = lock.fence();
    let lease = lock.lease();
    let key = lock.key();
    let text = format!("OK fence={fence} lease={} key={}", lease.id(), show(key, false));
    let mut document = json!({"fence": fence, "lease": lease.id().0});
    add_key(&mut document, key, false);
    session.out.line(&text, &document)?;

    while !is_gone(lock) && lease.is_held() {
        if signals.wait(TICK.min(lease.time_left())).is_some() {
            return Ok(());
        }
    }
    Err(lost(lock, ""))
}

fn hold_while_running(lock: &Lock, args: &Holding, signals: &Signals) -> Result<(), Failure> {
    let lease = lock.lease();
    let grace = lease.ttl() / 6;
    // After a long wait in an outage, the last renewal may be old.
    while lease.time_left() <= 2 * grace && !is_gone(lock) && lease.is_held() {
        if let Some(signal) = signals.wait(TICK) {
            return Err(Failure::Status(job::code_of_signal(signal as i32)));
        }
    }
    if is_gone(lock) || !lease.is_held() {
        return Err(lost(lock, "; the command was not started"));
    }
    let variables = [
        ("BEACH_FENCE", lock.fence().to_string()),
        ("BEACH_LEASE", lease.id().to_string()),
        ("BEACH_LOCK_KEY", escapes::show(lock.key(), false)),
    ];
    let mut job = Job::start(&args.command, &variables, || lease.time_left())?;
    let mut ended_at = None;
    while !is_gone(lock) {
        let left = job.allow(|| lease.time_left());
        if left <= grace {
            break;
        }
        if let Some(code) = job.exit_code() {
            if !job.has_group() {
                return if code == 0 { Ok(()) } else { Err(Failure::Status(code)) };
            }
            if ended_at.get_or_insert_with(Instant::now).elapsed() >= LINGER {
                eprintln!(
                    "beachctl: the command has exited with {code}, but its process group still \
                     ran {} s later, and was killed. To leave a daemon running, start it with setsid",
                    LINGER.as_secs()
                );
                return Err(Failure::Status(code.max(1)));
            }
        }
        if let Some(signal) = signals.wait(TICK.min(left - grace)) {
            job.signal(signal);
        }
    }
    let failure = lost(lock, "; the command was stopped, and may have done a part of its work");
    job.stop(if is_gone(lock) { grace.min(SHORT_GRACE) } else { grace });
    Err(failure)
}
