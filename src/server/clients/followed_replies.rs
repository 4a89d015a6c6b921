//! [`FollowedReplies`]: measures a request until the last byte of its reply is sent.
//!
//! Bytes are sent in the order in which they were appended. A reply is therefore sent when the
//! total of sent bytes reaches the reply's end position. Refusals and text help count in these
//! positions, although no request is tracked for them.

use crate::clients::request_records::RequestRecord;
use beachdb_base::Nanos;
use beachdb_base::trace::Stage;
use beachdb_etcd::SendBuffer;
use std::collections::VecDeque;

/// Most unread replies of one connection whose time is measured until the last byte is sent. For
/// further replies the measurement ends when they are ready to be sent.
const MAX_FOLLOWED_REPLIES: usize = 128;

/// The requests whose replies are not fully sent, each with the end position of its reply.
#[derive(Debug, Default)]
pub struct FollowedReplies(VecDeque<(u64, RequestRecord)>);

impl FollowedReplies {
    /// Tracks the request whose reply was appended last. Returns false if too many are tracked.
    pub fn add(&mut self, output: &SendBuffer, request: &RequestRecord) -> bool {
        let fits = self.0.len() < MAX_FOLLOWED_REPLIES;
        if fits {
            self.0.push_back((output.total_sent() + output.len() as u64, *request));
        }
        fits
    }

    /// Calls `finish` with each request whose reply was sent since the last call. Its time ends
    /// `at` this moment.
    pub fn each_sent(
        &mut self,
        output: &SendBuffer,
        at: Nanos,
        mut finish: impl FnMut(&RequestRecord),
    ) {
        let sent = self.0.partition_point(|(end, _)| *end <= output.total_sent());
        for (_, request) in self.0.range_mut(..sent) {
            request.path.until(Stage::Flush, at);
            finish(request);
        }
        self.0.drain(..sent);
    }

    /// Gives back memory that an idle connection does not need.
    pub fn trim(&mut self) {
        if self.0.is_empty() {
            self.0 = VecDeque::new();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use beachdb_base::breakdown::Breakdown;
    use beachdb_proto::{Opcode, Response};

    #[test]
    fn a_reply_is_out_when_its_last_byte_is() {
        let mut both = (SendBuffer::default(), FollowedReplies::default());
        let request = |id, at| {
            let path = Breakdown::begun(Nanos(at), 0);
            RequestRecord::new(id, Opcode::Ping, &Response::Pong.into(), path)
        };
        let follow = |(output, followed): &mut (SendBuffer, FollowedReplies),
                      bytes: usize,
                      request: RequestRecord| {
            output.append(|out| out.resize(out.len() + bytes, 7));
            assert!(followed.add(output, &request));
        };
        let out = |(output, followed): &mut (SendBuffer, FollowedReplies),
                   bytes: usize,
                   at: u64| {
            let mut out = Vec::new();
            output.advance(bytes);
            followed.each_sent(output, Nanos(at), |request| {
                out.push((request.request_id, request.path.of(Stage::Flush), request.path.total()));
            });
            out
        };
        follow(&mut both, 10, request(1, 1));
        // Between the two replies, the connection writes 5 bytes that belong to no request.
        both.0.append(|out| out.extend_from_slice(b"hello"));
        follow(&mut both, 20, request(2, 2));
        assert_eq!(out(&mut both, 9, 50), []);
        assert_eq!(out(&mut both, 1, 60), [(1, 59, 59)]);
        assert_eq!(out(&mut both, 25, 70), [(2, 68, 68)]);
        // One write may take many, and a part of the next one.
        (3..=5).for_each(|id| follow(&mut both, 10, request(id, 70)));
        assert_eq!(out(&mut both, 29, 80), [(3, 10, 10), (4, 10, 10)]);
        assert_eq!(out(&mut both, 1, 90), [(5, 20, 20)]);
        both.1.trim();
        assert_eq!(both.1.0.capacity(), 0);
        // The number of tracked requests is limited if the client does not read.
        (0..MAX_FOLLOWED_REPLIES as u64).for_each(|id| follow(&mut both, 1, request(id, 90)));
        assert!(!both.1.add(&both.0, &request(6, 90)));
    }
}
