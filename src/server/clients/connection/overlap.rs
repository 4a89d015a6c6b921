//! [`Overlapping`]: the text commands that are in flight together, and the order of their replies.
//!
//! The node replies in any order, but a text client can match replies only by their order.
//!
//! A client did not choose to send its GETs at once, so it must not get `BUSY` because their values
//! are too large together. Nor may a GET see an older state than the one before it. Such a GET and
//! the later ones are therefore read from the input again.
//!
//! Invariants:
//! - All commands are of one [`Overlap`], and their request ids are consecutive.
//! - The first command is never repeated, so each repetition makes progress.

use super::text::INLINE_ID;
use beachdb_base::SequenceNumber;
use beachdb_base::batch::BatchRef;
use beachdb_proto::inline::{self, InlineRequest};
use beachdb_proto::{Effect, ErrorCode, ErrorReply, Opcode, Response};
use std::collections::VecDeque;

/// A kind of command that may follow others of its kind before they have their replies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Overlap {
    Gets,
    /// The node applies the writes of a connection in order, and their replies are short.
    Writes,
}

impl Overlap {
    pub fn of(request: &InlineRequest) -> Option<Self> {
        match request {
            InlineRequest::Get { .. } => Some(Self::Gets),
            InlineRequest::Write { opcode: Opcode::Txn, batch } => {
                let txn = BatchRef::of_valid(batch.as_bytes()).txn_ref()?.outline;
                (txn.has_changes() && txn.reads() == 0).then_some(Self::Writes)
            }
            InlineRequest::Write { .. } => Some(Self::Writes),
            _ => None,
        }
    }
}

/// What decides whether a reply may be sent.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Verdict {
    /// A GET has seen the state up to this sequence number.
    Saw(SequenceNumber),
    Busy,
    #[default]
    Other,
}

impl Verdict {
    pub fn of(response: &Response) -> Self {
        match response {
            Response::Value { applied, .. } | Response::NotFound { applied } => Self::Saw(*applied),
            Response::Error(error) if error.code == ErrorCode::Busy => Self::Busy,
            _ => Self::Other,
        }
    }
}

#[derive(Debug, Default)]
struct Command {
    /// The line of a GET that follows another one. It is empty for all other commands.
    line: Vec<u8>,
    /// The reply, while an earlier command has none.
    reply: Option<Vec<u8>>,
    verdict: Verdict,
}

#[derive(Debug, Default)]
pub(super) struct Overlapping {
    /// The kind of command that may be added; `None`: no command may.
    open_to: Option<Overlap>,
    commands: VecDeque<Command>,
    first_id: u64,
    held_bytes: usize,
    /// The state that the last GET with a written reply has seen.
    seen: SequenceNumber,
}

impl Overlapping {
    pub fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    /// Whether there are commands that a further one may join.
    pub fn is_open(&self) -> bool {
        self.open_to.is_some() && !self.is_empty()
    }

    /// Whether a command of this kind may be sent now.
    pub fn admits(&self, overlap: Option<Overlap>) -> bool {
        self.is_empty() || overlap.is_some() && overlap == self.open_to
    }

    pub const fn close(&mut self) {
        self.open_to = None;
    }

    /// The bytes of the replies that wait for earlier ones.
    pub const fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Adds a command, and returns its request id.
    pub fn add(&mut self, overlap: Overlap, line: &[u8]) -> u64 {
        debug_assert!(self.admits(Some(overlap)));
        let mut command = Command::default();
        if self.is_empty() {
            (self.first_id, self.open_to) = (INLINE_ID, Some(overlap));
            self.seen = SequenceNumber::ZERO;
        } else if overlap == Overlap::Gets {
            command.line = line.to_vec();
        }
        self.commands.push_back(command);
        self.first_id + self.commands.len() as u64 - 1
    }

    /// Removes the command `id` if its reply can be written at once.
    pub fn take_first(&mut self, id: u64, verdict: Verdict) -> bool {
        self.commands[(id - self.first_id) as usize].verdict = verdict;
        let is_due = id == self.first_id && !self.repeats_first();
        if is_due {
            self.pop();
        }
        is_due
    }

    /// Keeps the reply to the command `id` until its turn.
    pub fn hold(&mut self, id: u64, reply: Vec<u8>) {
        self.held_bytes += reply.len();
        self.commands[(id - self.first_id) as usize].reply = Some(reply);
    }

    /// Whether the first command is a GET whose reply must be discarded.
    fn repeats_first(&self) -> bool {
        let Command { line, verdict, .. } = &self.commands[0];
        match verdict {
            _ if line.is_empty() => false,
            Verdict::Saw(seq) => *seq < self.seen,
            Verdict::Busy => true,
            Verdict::Other => false,
        }
    }

    fn pop(&mut self) -> Option<Command> {
        let command = self.commands.pop_front()?;
        self.first_id += 1;
        if let Verdict::Saw(seq) = command.verdict {
            self.seen = self.seen.max(seq);
        }
        Some(command)
    }

    /// Adds a reply that follows those of all commands. The connection then takes no further line.
    pub fn add_last_reply(&mut self, reply: Vec<u8>) {
        self.held_bytes += reply.len();
        self.commands.push_back(Command { reply: Some(reply), ..Command::default() });
    }

    /// Removes the first command if it has its reply. Unless it `may_repeat`, a GET whose reply
    /// must be discarded gets an error.
    pub fn take_reply(&mut self, may_repeat: bool) -> Option<Vec<u8>> {
        self.commands.front()?.reply.as_ref()?;
        if may_repeat && self.repeats_first() {
            self.close();
            return None;
        }
        self.pop_reply()
    }

    /// Removes the first command, and returns its final reply, if it has one.
    fn pop_reply(&mut self) -> Option<Vec<u8>> {
        let stands = !self.repeats_first();
        let mut reply = self.pop()?.reply?;
        self.held_bytes -= reply.len();
        if !stands {
            let message = "the connection is closing; send this GET again";
            let error = ErrorReply::new(ErrorCode::Busy, Effect::None, message);
            reply.clear();
            inline::render_into(&mut reply, &Response::Error(error));
        }
        Some(reply)
    }

    /// Removes all commands, which begin with a GET that is to be repeated. Returns their lines.
    pub fn take_lines(&mut self) -> Vec<u8> {
        debug_assert!(self.repeats_first());
        std::mem::take(self).commands.into_iter().flat_map(|command| command.line).collect()
    }

    /// Removes all commands. Returns their replies, up to the last command that has one.
    pub fn abandon(&mut self) -> impl Iterator<Item = Option<Vec<u8>>> + use<> {
        let mut rest = std::mem::take(self);
        while rest.commands.pop_back_if(|command| command.reply.is_none()).is_some() {}
        (0..rest.commands.len()).map(move |_| rest.pop_reply())
    }

    /// Gives back memory that an idle connection does not need.
    pub fn trim(&mut self) {
        if self.is_empty() {
            self.commands = VecDeque::new();
        }
    }
}
