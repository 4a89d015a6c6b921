//! Reports the outcome of a request: its position in the log, a failed condition, or staleness.

use crate::cli::options::Conditions;
use crate::cluster::session::Session;
use crate::text::output::Failure;
use crate::text::readable::quote;
use beachdb_base::SequenceNumber;
use beachdb_base::conditions::Expect;
use beachdb_client::{Staleness, Written};
use serde_json::{Value, json};

/// What a write expects of its key.
pub(crate) fn expected(conditions: &Conditions) -> Option<Expect> {
    match conditions {
        Conditions { if_absent: true, .. } => Some(Expect::Absent),
        Conditions { if_exists: true, .. } => Some(Expect::Exists),
        Conditions { if_seq, .. } => if_seq.map(|seq| Expect::Seq(SequenceNumber(seq))),
    }
}

/// Prints which condition prevented a write. `keys`: the keys of its conditions.
pub(crate) fn explain_condition(error: Failure, keys: &[&[u8]]) -> Failure {
    let Failure::Client(client_error) = &error else { return error };
    let Some(failed) = client_error.failed_condition() else { return error };
    let Some(key) = keys.get(failed.condition as usize) else { return error };
    eprintln!("beachctl: {}", unmet_condition(key, failed.present));
    error
}

/// Why a write with a condition on `key` was not applied. `present`: the sequence number of its
/// value.
pub(super) fn unmet_condition(key: &[u8], present: Option<SequenceNumber>) -> String {
    let key = quote(key);
    match present {
        Some(seq) => format!("key {key} has sequence number {seq}: nothing was written"),
        None => format!("key {key} is absent: nothing was written"),
    }
}

/// Prints where a write is in the log.
pub(crate) fn report_written(
    session: &Session,
    written: Written,
    ops: usize,
) -> Result<(), Failure> {
    let (text, document) = describe(written, ops);
    session.out.line(&text, &document).map_err(Failure::after_write)
}

/// Where a write is in the log, as text and as JSON.
pub(super) fn describe(written: Written, ops: usize) -> (String, Value) {
    let Written { index, first_seq, last_seq } = written;
    let seq = if first_seq == last_seq {
        last_seq.to_string()
    } else {
        format!("{first_seq}..{last_seq}")
    };
    let document = json!({
        "index": index.0, "first_seq": first_seq.0, "last_seq": last_seq.0, "ops": ops,
    });
    (format!("OK seq={seq} index={index}"), document)
}

/// Prints the staleness of a read to stderr.
pub(crate) fn print_staleness(session: &mut Session, staleness: Staleness) -> Result<(), Failure> {
    let endpoint = session.client()?.endpoint().to_owned();
    let index = staleness.applied_index;
    let age = match staleness.age_ms {
        Some(ms) => format!("it was up to date with its leader {ms} ms ago"),
        None => "it is unknown whether it has been up to date since it started".to_owned(),
    };
    eprintln!("beachctl: stale read: {endpoint} has applied the log up to index {index}; {age}");
    Ok(())
}

/// A document with the age of what was read.
pub(super) fn aged(mut document: Value, staleness: Option<Staleness>) -> Value {
    if let Some(staleness) = staleness {
        document["applied_index"] = staleness.applied_index.0.into();
        document["age_ms"] = staleness.age_ms.into();
    }
    document
}
