//! Sends a [`Query`], and turns a time that the user has typed into a revision.

use super::regions;
use super::session::Session;
use crate::text::output::Failure;
use crate::text::printable::invalid_reply;
use beachdb_base::SequenceNumber;
use beachdb_base::query::Query;
use beachdb_base::timeline::{Moment, TimelineView};
use beachdb_client::{Client, ClientError};
use beachdb_proto::{Request, Response};
use bytes::Bytes;

/// Sends a query, and decodes its answer.
pub(crate) fn send<T>(
    client: &mut Client,
    query: &Query,
    decode: fn(&[u8]) -> Option<T>,
) -> Result<T, ClientError> {
    let value = get(client, &query.key())?;
    decode(&value).ok_or_else(|| invalid_reply(client, "the reply to a query is not valid".into()))
}

/// The value of a reserved key.
pub(crate) fn get(client: &mut Client, key: &[u8]) -> Result<Bytes, ClientError> {
    match client.call(&Request::Get { key, snapshot: SequenceNumber::ZERO })? {
        Response::Value { value, .. } => Ok(value),
        other => Err(invalid_reply(client, format!("unexpected reply to GET: {other:?}"))),
    }
}

/// The [view](Query::Timeline) of `seq`.
pub(crate) fn timeline(
    client: &mut Client,
    seq: SequenceNumber,
) -> Result<TimelineView, ClientError> {
    send(client, &Query::Timeline(seq), |json| serde_json::from_slice(json).ok())
}

/// The revision for a time, which is also printed.
pub(crate) fn revision_at(
    client: &mut Client,
    unix_ms: u64,
    is_stale: bool,
) -> Result<SequenceNumber, Failure> {
    if !is_stale {
        // After this read, the node has applied every acknowledged write.
        client.txn().commit()?;
    }
    let view = timeline(client, SequenceNumber::ZERO)?;
    let choice = view.choose(Moment::Time(unix_ms)).map_err(Failure::Failed)?;
    choice.note.iter().for_each(|note| eprintln!("beachctl: {note}"));
    Ok(choice.seq)
}

/// The sequence number for the option `--snapshot` of a read that begins at `key`.
pub(crate) fn snapshot(
    session: &mut Session,
    moment: Option<Moment>,
    key: &[u8],
    is_stale: bool,
) -> Result<SequenceNumber, Failure> {
    match moment.unwrap_or(Moment::Revision(SequenceNumber::ZERO)) {
        Moment::Time(_) if regions::is_for_all(session)? => Err(Failure::Usage(
            "each region has its own revision for this time; choose one with --region N".into(),
        )),
        Moment::Time(unix_ms) => revision_at(session.client_for(key)?, unix_ms, is_stale),
        Moment::Revision(SequenceNumber::ZERO) => Ok(SequenceNumber::ZERO),
        moment @ Moment::Revision(seq) => {
            // The node rounds the number itself, and the read reports any error.
            if let Ok(view) = timeline(session.client_for(key)?, seq)
                && let Ok(Some(note)) = view.choose(moment).map(|choice| choice.note)
            {
                eprintln!("beachctl: {note}");
            }
            Ok(seq)
        }
    }
}
