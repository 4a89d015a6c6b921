//! One connection between two nodes, as a state machine without a socket: bytes in, frames out.
//!
//! ```text
//!  dialed:    HELLO ─▶ … ◀─ HELLO reply ─▶ up: messages and PING ─▶, ◀─ PONG
//!  accepted:  ◀─ HELLO, judged by `peers` ─▶ HELLO reply ─▶ up: ◀─ messages and PING, PONG ─▶
//!                                       └──▶ refusal ─▶ closing
//! ```
//!
//! Connections are one-way: a node sends messages on those that it dialed, and receives on those
//! that it accepted.
//!
//! # Invariants
//! - Only HELLO is sent before the handshake is complete. An unexpected frame is refused: the other
//!   side receives the reason, and the connection ends.
//! - A dialed link is dead after [`DEAD_NS`] without a PONG, unless the peer reads bytes in that
//!   time. An accepted link is dead after [`SILENT_NS`] without input. Both sides therefore notice
//!   a peer that has vanished.
//! - An incomplete frame has a time limit ([`inbox`]), so a slow sender cannot hold memory for
//!   long.
//! - Unsent bytes and half-received frames are bounded ([`outbound`], [`inbox`]).
//!
//! This module knows nothing of sockets, of other links, or of the meaning of Raft's messages.

mod inbox;
mod outbound;
#[cfg(test)]
mod tests;

pub use outbound::{Class, SendError};

use beachdb_base::Nanos;
use beachdb_base::limits::{MAX_FRAME_BYTES, PEER_OUTPUT_BYTES};
use beachdb_proto::peer::{self, PeerFrame, PeerHello, PeerPong, PeerWelcome, ReportFrame};
use beachdb_proto::{Effect, ErrorCode, ErrorReply, Notice, Pulse, Survey, SurveyReply};
use inbox::Inbox;
use outbound::Outbound;
use std::io::{self, Write};

/// The longest frame of a handshake, and the longest that the dialed side sends. This limits the
/// memory that an unknown node can occupy.
const MAX_HANDSHAKE_BYTES: usize = 4 << 10;
/// The time for the handshake of an accepted link, and for each step of that of a dialed one.
pub const HANDSHAKE_NS: u64 = 3_000_000_000;
/// A dialed link sends a PING this often.
const PING_NS: u64 = 1_000_000_000;
/// A dialed link is dead after this long without a PONG.
const DEAD_NS: u64 = 3_000_000_000;
/// An accepted link on which nothing arrives for this long is dead.
const SILENT_NS: u64 = 10_000_000_000;
/// The time that a closing link has to send its last bytes.
const CLOSING_NS: u64 = 1_000_000_000;
/// A link counts as slow if its oldest bytes or its PING have waited this long.
const SLOW_NS: u64 = 1_000_000_000;
/// [`Received::Part`] is reported at most this often. Every election timeout is at least five times
/// as long.
const PART_NS: u64 = 10_000_000;
/// After a message had to be dropped, a link is called slow for this long.
const SLOW_AFTER_DROP_NS: u64 = 10_000_000_000;

/// The reply to text, HTTP, or TLS on the peer port.
const NOT_FOR_TEXT: &[u8] =
    b"ERR WRONG_PROTOCOL none: this port is for connections between BeachDB nodes; clients connect to --listen (7400 by default), HTTP \
        clients to --http (7402 by default)\n";

/// Who opened the connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Side {
    /// This node dialed, and sends the messages.
    Dialed,
    /// The peer dialed, and this node receives the messages.
    Accepted,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    /// Waiting for HELLO or its reply.
    Greeting,
    /// `peers` has yet to accept or refuse the HELLO.
    Judging,
    Up,
    /// The link sends its last bytes.
    Closing,
}

/// An event on a link, which `peers` handles or passes to the node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Received {
    /// A question in place of HELLO. It needs [`PeerLink::answer_survey`] or a refusal.
    Survey(Survey),
    /// The reply to this node's question.
    SurveyReply(SurveyReply),
    /// A frame that this side may receive at this stage. HELLO needs [`PeerLink::welcome`] or
    /// [`PeerLink::refuse`].
    Frame(PeerFrame),
    /// The peer does not have this node as a member.
    Notice(Notice),
    /// The peer's report on its health.
    Pulse(Pulse),
    /// A report for the page, or the request for one.
    Report(ReportFrame),
    /// A part of a large frame has arrived. The peer's next heartbeat may be waiting after that
    /// frame.
    Part,
}

/// Why a link ends.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Broken {
    #[error("refused: {0}")]
    Refused(ErrorReply),
    /// The peer sent an unexpected or invalid frame.
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    Silent(&'static str),
}

/// One end of a link: its handshake, its liveness checks, and its buffers.
#[derive(Debug)]
pub struct PeerLink {
    side: Side,
    stage: Stage,
    inbox: Inbox,
    out: Outbound,
    /// When the stage, or the present step of a dial, began.
    since: Nanos,
    heard_at: Nanos,
    /// The peer's socket did not take everything at the last write.
    blocked: bool,
    /// When the blocked socket last took bytes, or when it became blocked.
    moved_at: Nanos,
    part_reported_at: Nanos,
    ping_at: Nanos,
    /// The PING without a PONG so far.
    asked_at: Option<Nanos>,
    round_trip_ns: Option<u64>,
    dropped_at: Option<Nanos>,
    /// The reply to PING.
    pub pong: PeerPong,
    /// The notice to send after the next reply to PING, if the peer is a replaced member.
    pub notice: Option<Notice>,
}

impl PeerLink {
    fn new(now: Nanos, side: Side) -> Self {
        Self {
            side,
            stage: Stage::Greeting,
            inbox: Inbox::default(),
            out: Outbound::default(),
            since: now,
            heard_at: now,
            blocked: false,
            moved_at: now,
            part_reported_at: now,
            ping_at: now.plus(PING_NS),
            asked_at: None,
            round_trip_ns: None,
            dropped_at: None,
            pong: PeerPong::default(),
            notice: None,
        }
    }

    /// A link that this node dials. HELLO is its first frame.
    pub fn dialed(now: Nanos, hello: PeerHello) -> Self {
        let mut link = Self::new(now, Side::Dialed);
        link.send_control(now, &PeerFrame::Hello(hello));
        link
    }

    /// A link that this node dials for one question.
    pub fn surveying(now: Nanos, survey: &Survey) -> Self {
        let mut link = Self::new(now, Side::Dialed);
        link.queue(Class::Urgent, 1_024, |out| survey.encode(out).is_ok());
        link
    }

    pub fn accepted(now: Nanos) -> Self {
        Self::new(now, Side::Accepted)
    }

    /// Bytes arrived. Decoded messages are appended to `received`. After an error the link sends
    /// its unsent frames and ends.
    pub fn receive(
        &mut self,
        now: Nanos,
        fresh: &[u8],
        received: &mut Vec<Received>,
    ) -> Result<(), Broken> {
        if self.stage == Stage::Closing {
            return Ok(());
        }
        self.heard_at = now;
        let block = self.frame_limit().min(inbox::BLOCK_BYTES);
        self.inbox.push(now, fresh, block);
        if self.side == Side::Accepted
            && self.stage == Stage::Greeting
            && self.inbox.first_byte().is_some_and(|byte| byte != 0)
        {
            return Err(self.refuse_text(now));
        }
        loop {
            let frame = match self.inbox.next_frame(now) {
                Ok(Some(frame)) => frame,
                Ok(None) if self.inbox.need() <= self.frame_limit() => {
                    let is_large = self.inbox.need() > inbox::BLOCK_BYTES;
                    if is_large && now.since(self.part_reported_at) >= PART_NS {
                        self.part_reported_at = now;
                        received.push(Received::Part);
                    }
                    return Ok(());
                }
                Ok(None) => {
                    let what = format!(
                        "a frame of {} bytes, but a handshake or reply has at most {MAX_HANDSHAKE_BYTES}",
                        self.inbox.need()
                    );
                    let reply = ErrorReply::new(ErrorCode::FrameTooLarge, Effect::NotApplied, what);
                    return Err(self.refuse_invalid(now, reply));
                }
                Err(e) => return Err(self.refuse_invalid(now, e.reply())),
            };
            if (self.side, self.stage) == (Side::Accepted, Stage::Up)
                && let Some(report) = ReportFrame::decode(&frame)
            {
                received.push(Received::Report(
                    report.map_err(|e| self.refuse_invalid(now, e.reply()))?,
                ));
                continue;
            }
            if self.stage == Stage::Up
                && let Some(pulse) = Pulse::decode(&frame)
            {
                received.push(Received::Pulse(pulse));
                continue;
            }
            if self.stage == Stage::Up
                && let Some(notice) = Notice::decode(&frame)
            {
                received.push(Received::Notice(notice));
                continue;
            }
            if (self.side, self.stage) == (Side::Accepted, Stage::Greeting)
                && let Some(survey) = Survey::decode(&frame)
            {
                self.stage = Stage::Judging;
                received.push(Received::Survey(survey));
                continue;
            }
            if (self.side, self.stage) == (Side::Dialed, Stage::Greeting)
                && let Some(reply) = SurveyReply::decode(&frame)
            {
                received.push(Received::SurveyReply(reply));
                continue;
            }
            let frame = peer::decode(frame).map_err(|e| self.refuse_invalid(now, e.reply()))?;
            self.take(now, frame, received)?;
        }
    }

    /// Refuses a node that does not use TLS on a port that requires it. `first` is the first byte
    /// that it sent.
    pub fn ask_for_tls(&mut self, now: Nanos, first: u8) -> Broken {
        if self.stage == Stage::Closing {
            return Broken::Invalid("it was already refused".into());
        }
        if first != 0 {
            return self.refuse_text(now);
        }
        let what = "this node requires TLS from other nodes, but the connecting node does not use it: start every node with \
            --peer-tls-cert, --peer-tls-key, and --peer-tls-ca";
        let reply = ErrorReply::new(ErrorCode::WrongProtocol, Effect::NotApplied, what);
        self.refuse_invalid(now, reply)
    }

    /// The longest frame that is taken now.
    fn frame_limit(&self) -> usize {
        match (self.side, self.stage) {
            (Side::Accepted, Stage::Up) => MAX_FRAME_BYTES,
            _ => MAX_HANDSHAKE_BYTES,
        }
    }

    fn take(
        &mut self,
        now: Nanos,
        frame: PeerFrame,
        received: &mut Vec<Received>,
    ) -> Result<(), Broken> {
        match (self.side, self.stage, &frame) {
            (Side::Accepted, Stage::Greeting, PeerFrame::Hello(_)) => self.stage = Stage::Judging,
            (Side::Dialed, Stage::Greeting, PeerFrame::Welcome(_)) => self.enter(now, Stage::Up),
            (Side::Dialed, _, PeerFrame::Refused(error)) => {
                return Err(Broken::Refused(error.clone()));
            }
            (Side::Dialed, Stage::Up, PeerFrame::Pong(_)) => {
                if let Some(asked_at) = self.asked_at.take() {
                    self.round_trip_ns = Some(now.since(asked_at));
                }
            }
            (Side::Accepted, Stage::Up, PeerFrame::Ping) => {
                // A peer that does not read the replies needs no further ones.
                if self.unsent() < MAX_HANDSHAKE_BYTES {
                    self.send_control(now, &PeerFrame::Pong(self.pong));
                    if let Some(notice) = self.notice.take() {
                        self.send_notice(&notice);
                    }
                }
                return Ok(());
            }
            (
                Side::Accepted,
                Stage::Up,
                PeerFrame::Begin(..) | PeerFrame::Cluster(_) | PeerFrame::Raft(..),
            ) => {}
            _ => {
                let opcode = frame.opcode();
                let expected = match (self.side, self.stage) {
                    (Side::Accepted, Stage::Up) => "a message, BEGIN, CLUSTER, or PING",
                    (Side::Accepted, _) => "HELLO, and then nothing before its reply",
                    (Side::Dialed, Stage::Up) => "the reply to PING",
                    (Side::Dialed, _) => "the reply to HELLO",
                };
                let what = format!("unexpected frame {opcode:#04x}: expected {expected}");
                let reply = ErrorReply::new(ErrorCode::BadFrame, Effect::NotApplied, what);
                return Err(self.refuse_invalid(now, reply));
            }
        }
        received.push(Received::Frame(frame));
        Ok(())
    }

    fn refuse_invalid(&mut self, now: Nanos, reply: ErrorReply) -> Broken {
        let what = reply.message.clone();
        self.refuse(now, reply);
        Broken::Invalid(what)
    }

    /// The peer may send us messages.
    pub fn welcome(&mut self, now: Nanos, welcome: PeerWelcome) {
        self.enter(now, Stage::Up);
        self.send_control(now, &PeerFrame::Welcome(welcome));
    }

    /// Sends the peer the reason for the refusal; then the link ends.
    pub fn refuse(&mut self, now: Nanos, error: ErrorReply) {
        // The dialing side sends no refusal, because it has no request to answer.
        if self.side == Side::Accepted {
            self.send_control(now, &PeerFrame::Refused(error));
        }
        self.enter(now, Stage::Closing);
    }

    /// Sends the reply; then the link ends.
    pub fn answer_survey(&mut self, now: Nanos, reply: &SurveyReply) {
        self.close_with(now, |out| reply.encode(out).is_ok());
    }

    fn close_with(&mut self, now: Nanos, encode: impl FnOnce(&mut Vec<u8>) -> bool) {
        self.queue(Class::Urgent, 1_024, encode);
        self.enter(now, Stage::Closing);
    }

    /// Closes a connection that sends no frames, with a line that names the other ports.
    fn refuse_text(&mut self, now: Nanos) -> Broken {
        self.close_with(now, |out| {
            out.extend_from_slice(NOT_FOR_TEXT);
            true
        });
        Broken::Invalid("it does not speak a protocol of BeachDB".into())
    }

    fn enter(&mut self, now: Nanos, stage: Stage) {
        self.stage = stage;
        self.since = now;
        if stage == Stage::Closing {
            self.inbox = Inbox::default();
        }
    }

    /// Queues a handshake frame, a PING, or a PONG.
    fn send_control(&mut self, now: Nanos, frame: &PeerFrame) {
        if let Err(why) = self.send(now, Class::Urgent, 1_024, frame) {
            log::debug!(
                "peers: a frame was not sent opcode={:#04x} reason={why:?}",
                frame.opcode()
            );
        }
    }

    /// Queues a frame of about `weight` bytes. The frame is dropped if too many bytes are unsent.
    pub fn send(
        &mut self,
        now: Nanos,
        class: Class,
        weight: usize,
        frame: &PeerFrame,
    ) -> Result<(), SendError> {
        let sent = self.out.push(class, weight, |out| peer::encode(frame, out).is_ok());
        if sent.is_err() {
            self.dropped_at = Some(now);
        }
        sent
    }

    /// Queues a frame whose loss does not make the link count as slow.
    fn queue(&mut self, class: Class, weight: usize, encode: impl FnOnce(&mut Vec<u8>) -> bool) {
        if let Err(why) = self.out.push(class, weight, encode) {
            log::debug!("peers: dropped a frame reason={why:?} unsent_bytes={}", self.unsent());
        }
    }

    /// Queues a report, unless Raft's messages may need the rest of the send queue.
    pub fn send_report(&mut self, frame: &ReportFrame) {
        if self.unsent() <= PEER_OUTPUT_BYTES / 2 {
            self.queue(Class::Normal, 128 + frame.json.len(), |out| frame.encode(out).is_ok());
        }
    }

    /// Queues a pulse. A peer that does not read the replies on its own link gets none.
    pub fn send_pulse(&mut self, pulse: &Pulse) {
        if self.is_up() && (self.side == Side::Dialed || self.unsent() == 0) {
            self.queue(Class::Urgent, 128, |out| pulse.encode(out).is_ok());
        }
    }

    pub fn send_notice(&mut self, notice: &Notice) {
        self.queue(Class::Urgent, 1_024, |out| notice.encode(out).is_ok());
    }

    /// The TCP or the TLS handshake has ended. The next step of a dialed link gets its own time,
    /// because a slow route would exceed a common limit in every attempt.
    pub fn begin_next_step(&mut self, now: Nanos) {
        if self.side == Side::Dialed && self.stage == Stage::Greeting {
            self.since = now;
        }
    }

    /// Sends a PING when one is due. Returns an error if the link has timed out.
    pub fn tick(&mut self, now: Nanos) -> Result<(), Broken> {
        if self.deadline() <= now {
            return Err(Broken::Silent(match (self.side, self.stage) {
                (_, Stage::Closing) => "closed after the last message",
                (_, Stage::Up) if self.inbox.deadline() <= now => {
                    "a frame was not completed in time"
                }
                (Side::Dialed, Stage::Up) => "no answer to PING for 3 s",
                (Side::Dialed, _) => "no answer to HELLO for 3 s",
                (Side::Accepted, Stage::Up) => "silent for 10 s",
                (Side::Accepted, _) => "no HELLO for 3 s",
            }));
        }
        if self.side == Side::Dialed && self.stage == Stage::Up && self.ping_at <= now {
            self.ping_at = now.plus(PING_NS);
            self.asked_at.get_or_insert(now);
            self.send_control(now, &PeerFrame::Ping);
        }
        Ok(())
    }

    /// When the link times out if nothing happens.
    fn deadline(&self) -> Nanos {
        let silent = match (self.side, self.stage) {
            (_, Stage::Closing) => return self.since.plus(CLOSING_NS),
            (_, Stage::Greeting | Stage::Judging) => return self.since.plus(HANDSHAKE_NS),
            (Side::Dialed, Stage::Up) => match self.asked_at {
                None => Nanos::MAX,
                // A peer that reads the backlog is alive. Its PONG follows after it has read up to
                // the PING.
                Some(at) => at.max(self.moved_at).plus(DEAD_NS),
            },
            (Side::Accepted, Stage::Up) => self.heard_at.plus(SILENT_NS),
        };
        silent.min(self.inbox.deadline())
    }

    /// When [`PeerLink::tick`] must be called next.
    pub fn next_deadline(&self) -> Nanos {
        match (self.side, self.stage) {
            (Side::Dialed, Stage::Up) => self.deadline().min(self.ping_at),
            _ => self.deadline(),
        }
    }

    /// Writes as much as `to` takes, and returns the number of bytes.
    pub fn write_to(&mut self, now: Nanos, to: &mut impl Write) -> io::Result<usize> {
        let wrote = self.out.write_to(to)?;
        let blocked = !self.out.is_empty();
        if (self.blocked && wrote > 0) || (blocked && !self.blocked) {
            self.moved_at = now;
        }
        self.blocked = blocked;
        Ok(wrote)
    }

    pub const fn unsent(&self) -> usize {
        self.out.len()
    }

    /// The bytes that are held or reserved for an incomplete frame.
    pub fn held(&self) -> usize {
        self.inbox.held()
    }

    /// Whether a HELLO waits for its reply. It does not if more bytes followed it, because they
    /// have ended the link.
    pub fn awaits_answer(&self) -> bool {
        self.stage == Stage::Judging
    }

    /// Whether the handshake is complete.
    pub fn is_up(&self) -> bool {
        self.stage == Stage::Up
    }

    /// Whether the link is closing and has sent its last bytes.
    pub fn is_over(&self) -> bool {
        self.stage == Stage::Closing && self.out.is_empty()
    }

    /// Whether the link ends as soon as its unsent bytes are sent.
    pub fn is_closing(&self) -> bool {
        self.stage == Stage::Closing && !self.out.is_empty()
    }

    /// When the link came up, or when it was opened if it is not up yet.
    pub const fn since(&self) -> Nanos {
        self.since
    }

    /// When bytes last arrived.
    pub const fn heard_at(&self) -> Nanos {
        self.heard_at
    }

    pub const fn round_trip_ns(&self) -> Option<u64> {
        self.round_trip_ns
    }

    /// Whether the peer does not keep up: bytes wait, a PONG is late, or messages had to be
    /// dropped.
    pub fn is_slow(&self, now: Nanos) -> bool {
        let waits = self.blocked && now.since(self.moved_at) >= SLOW_NS;
        let late = self.asked_at.is_some_and(|at| now.since(at) >= SLOW_NS);
        let dropped = self.dropped_at.is_some_and(|at| now.since(at) < SLOW_AFTER_DROP_NS);
        waits || late || dropped
    }
}
