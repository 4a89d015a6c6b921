//! lease grant, renew, revoke, list, show; and put with a lease.

use super::outcome::unmet_condition;
use crate::cli::args::{Lease as Args, Put};
use crate::cluster::session::Session;
use crate::text::document::{Line, add_key};
use crate::text::output::Failure;
use crate::text::readable;
use beachdb_base::conditions::Expect;
use beachdb_base::txn::{Compare, OpResult, Txn, TxnOp, TxnResult};
use beachdb_base::units::show_duration;
use beachdb_base::{LeaseId, RegionId};
use beachdb_client::{ClientError, Effect, ErrorCode, ErrorReply, LeaseInfo, LeaseState, Regions};
use serde_json::{Value, json};
use std::io::{self, BufWriter, Write};
use std::time::Duration;

pub fn run(session: &mut Session, args: &Args) -> Result<(), Failure> {
    match *args {
        Args::Grant { ttl } => {
            let lease = grant(session, ttl)?;
            session.out.line(&lease.id.to_string(), &document(lease)).map_err(Failure::after_write)
        }
        Args::Renew { id, keep_alive } => {
            let lease = session.client()?.renew_lease(id)?.ok_or_else(|| not_found(session, id))?;
            session.out.line(&format!("OK {}", text(lease)), &document(lease))?;
            if keep_alive { keep(session, id) } else { Ok(()) }
        }
        Args::Revoke { id } => {
            session.client()?.revoke_lease(id)?;
            let document = json!({"lease": id.0, "revoked": true});
            session.out.line(&format!("OK lease={id}"), &document).map_err(Failure::after_write)
        }
        Args::List => list(session),
        Args::Show { id, hex } => show_one(session, id, hex),
    }
}

fn grant(session: &mut Session, ttl: Duration) -> Result<LeaseInfo, ClientError> {
    let lease = session.client()?.grant_lease(ttl)?;
    note_raised_ttl(ttl, Duration::from_millis(lease.ttl_ms));
    if let Some(region) = region_of(session) {
        eprintln!(
            "beachctl: lease {} belongs to region {region}; lease commands find it with --region {region}",
            lease.id
        );
    }
    Ok(lease)
}

/// Reports that the cluster has granted a longer TTL than `asked`, if it has.
pub(super) fn note_raised_ttl(asked: Duration, granted: Duration) {
    if granted.saturating_sub(asked) >= Duration::from_millis(1) {
        let granted = show_duration(granted);
        eprintln!("beachctl: the TTL is {granted}, because a lease must outlast an election");
    }
}

/// `lease renew --keep-alive`. It does not revoke the lease, so that another process can continue
/// it.
fn keep(session: &mut Session, id: LeaseId) -> Result<(), Failure> {
    let lease = session.client()?.keep_lease(id)?.ok_or_else(|| not_found(session, id))?;
    while lease.wait_lost(Duration::MAX) == LeaseState::InDoubt {
        let cause = lease.renewal_error().map_or("no reply".to_owned(), |e| e.to_string());
        eprintln!("beachctl: lease {id} may have ended, and the renewals continue: {cause}");
        if lease.wait_known(Duration::MAX) == LeaseState::Held {
            eprintln!("beachctl: lease {id} has not ended, and is renewed again");
        }
    }
    match lease.renewal_error() {
        Some(error) if error.code() == Some(ErrorCode::WrongCluster) => Err(error.into()),
        _ => Err(not_found(session, id)),
    }
}

fn list(session: &mut Session) -> Result<(), Failure> {
    let leases = session.client()?.list_leases()?;
    let mut out = BufWriter::new(io::stdout().lock());
    for lease in leases {
        let line = if session.out.json { document(lease).to_string() } else { text(lease) };
        writeln!(out, "{line}")?;
    }
    Ok(out.flush()?)
}

fn show_one(session: &mut Session, id: LeaseId, hex: bool) -> Result<(), Failure> {
    let found = session.client()?.get_lease_with_keys(id)?;
    let (lease, keys) = found.ok_or_else(|| not_found(session, id))?;
    let mut out = BufWriter::new(io::stdout().lock());
    if session.out.json {
        let mut document = document(lease);
        let keys = keys.iter().map(|key| {
            let mut document = json!({});
            add_key(&mut document, key, hex);
            document
        });
        document["keys"] = keys.collect();
        writeln!(out, "{}", Line(&document))?;
    } else {
        writeln!(out, "{} keys={}", text(lease), keys.len())?;
        keys.iter().try_for_each(|key| writeln!(out, "{}", readable::show(key, hex)))?;
    }
    Ok(out.flush()?)
}

/// `put` with `--lease` or `--ttl`. Only a transaction can attach a key to a lease.
pub(super) fn put(
    session: &mut Session,
    args: &Put,
    (key, value): (Vec<u8>, Vec<u8>),
    expect: Option<Expect>,
) -> Result<(), Failure> {
    session.client_for(&key)?;
    let lease = match args.ttl {
        Some(ttl) => grant(session, ttl)?.id,
        None => args.lease.unwrap_or_default(),
    };
    let start = key.clone();
    let snapshot = Default::default();
    let read = TxnOp::Read { start, end: None, limit: 0, keys_only: true, count: false, snapshot };
    let txn = Txn {
        compares: expect.map(|expect| Compare::of(&key, expect)).into_iter().collect(),
        then_ops: vec![TxnOp::Put { key: key.clone(), value, lease }],
        else_ops: expect.map(|_| read).into_iter().collect(),
    };
    let error = match session.regions()?.commit(&txn) {
        Ok(TxnResult { succeeded: true, seq, .. }) => {
            let document =
                json!({"first_seq": seq.0, "last_seq": seq.0, "ops": 1, "lease": lease.0});
            let printed = session.out.line(&format!("OK seq={seq} lease={lease}"), &document);
            return printed.map_err(Failure::after_write);
        }
        Ok(result) => refused(session, failed_condition(&key, &result)),
        Err(error) => error,
    };
    if args.ttl.is_some() && error.effect() == Effect::NotApplied && !error.safe_to_retry() {
        // If this fails, the lease expires without keys.
        drop(session.client()?.revoke_lease(lease));
    }
    Err(error.into())
}

/// The error for a condition that does not hold, with the code that a put without a lease has.
fn failed_condition(key: &[u8], result: &TxnResult) -> ErrorReply {
    let present = match result.ops.first() {
        Some(OpResult::Read { entries, .. }) => entries.first().map(|entry| entry.modified),
        _ => None,
    };
    ErrorReply::new(ErrorCode::ConditionFailed, Effect::NotApplied, unmet_condition(key, present))
}

fn not_found(session: &Session, id: LeaseId) -> Failure {
    let here = |region| format!(" in region {region}; --region N asks another region");
    let message = format!(
        "lease {id} has ended or was never granted{}",
        region_of(session).map(here).unwrap_or_default()
    );
    refused(session, ErrorReply::new(ErrorCode::LeaseNotFound, Effect::None, message)).into()
}

/// The region of the last request, if the cluster has several.
fn region_of(session: &Session) -> Option<RegionId> {
    session.connected.as_ref().filter(|regions| regions.is_split()).map(Regions::current)
}

/// A negative answer of the connected node, as an error with a code for `--json`.
fn refused(session: &Session, reply: ErrorReply) -> ClientError {
    let endpoint = session.connected.as_ref().map_or("", Regions::endpoint).to_owned();
    ClientError::Refused { endpoint, reply }
}

fn text(LeaseInfo { id, ttl_ms, remaining_ms }: LeaseInfo) -> String {
    let ttl = show_duration(Duration::from_millis(ttl_ms));
    let seconds = remaining_ms / 1_000;
    let tenths = remaining_ms % 1_000 / 100;
    format!("lease={id} ttl={ttl} remaining={seconds}.{tenths}s")
}

fn document(LeaseInfo { id, ttl_ms, remaining_ms }: LeaseInfo) -> Value {
    json!({"lease": id.0, "ttl_ms": ttl_ms, "remaining_ms": remaining_ms})
}
