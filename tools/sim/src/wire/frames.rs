//! [`FrameConnection`]: a client's connection in BeachDB's own protocol.

use super::Channel;
use crate::hooks::{Verdict, Violation};
use beachdb_proto::frame::{self, CrcPolicy, Decoded, HEADER_BYTES};
use beachdb_proto::{CONNECTION_OPCODE, ErrorReply, REPLY_BIT, Request, Response};
use std::collections::BTreeSet;

/// The next thing that a client receives.
#[derive(Debug)]
pub enum Arrival {
    /// The reply to the request with this id.
    Reply(u64, Response),
    /// The server ends the connection with this error.
    Refusal(ErrorReply),
    /// The connection has ended without a reason.
    End,
}

/// It checks that the server sends only valid frames, and at most one reply to each request.
pub struct FrameConnection {
    pub channel: Channel,
    unanswered: BTreeSet<u64>,
}

fn damaged(what: impl ToString) -> Violation {
    Violation::new("replies-arrive-intact", what.to_string())
}

impl FrameConnection {
    pub const fn new(channel: Channel) -> Self {
        Self { channel, unanswered: BTreeSet::new() }
    }

    /// The ids of the requests without a reply.
    pub const fn unanswered(&self) -> &BTreeSet<u64> {
        &self.unanswered
    }

    /// Queues a request. The next poll sends it.
    pub fn queue(&mut self, id: u64, request: &Request<'_>, deadline_ms: u32) {
        let mut bytes = Vec::new();
        request.encode(&mut bytes, id, deadline_ms).expect("it fits into a frame");
        self.channel.output.extend_from_slice(&bytes);
        self.unanswered.insert(id);
    }

    /// Sends the queued requests, and returns the next arrival, if there is one.
    pub fn poll(&mut self) -> Verdict<Option<Arrival>> {
        self.channel.poll();
        let decoded = frame::decode(&self.channel.input, CrcPolicy::Required).map_err(damaged)?;
        let Decoded::Frame { header, consumed, .. } = decoded else {
            return Ok(self.channel.is_closed().then_some(Arrival::End));
        };

        let body = self.channel.input.split_to(consumed).freeze().slice(HEADER_BYTES..);
        match Response::decode(&header, &body).map_err(damaged)? {
            Response::Error(error) if header.opcode == CONNECTION_OPCODE | REPLY_BIT => {
                Ok(Some(Arrival::Refusal(error)))
            }
            response if self.unanswered.remove(&header.request_id) => {
                Ok(Some(Arrival::Reply(header.request_id, response)))
            }
            _ => Err(damaged(format!("request {} is not waiting for a reply", header.request_id))),
        }
    }
}
