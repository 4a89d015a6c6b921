//! [`Overlapping`]: the text commands that are in flight together, and the order of their replies.
//!
//! The node replies in any order, but a text client can match replies only by their order.
//!
//! A client did not choose to send its GETs at once, so it must not get `BUSY` because their values
//! are too large together. Such a GET and the later ones are therefore read from the input again.
//!
//! Invariants:
//! - All commands are of one [`Overlap`], and their request ids are consecutive.
//! - The first command is never repeated, so each repetition makes progress.

use super::text::INLINE_ID;
use beachdb_base::batch::BatchRef;
use beachdb_proto::Opcode;
use beachdb_proto::inline::InlineRequest;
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

#[derive(Debug, Default)]
struct Command {
    /// The line of a GET that follows another one. It is empty for all other commands.
    line: Vec<u8>,
    /// The reply, while an earlier command has none.
    reply: Option<Vec<u8>>,
    is_repeated: bool,
}

#[derive(Debug, Default)]
pub(super) struct Overlapping {
    /// The kind of command that may be added; `None`: no command may.
    open_to: Option<Overlap>,
    commands: VecDeque<Command>,
    first_id: u64,
    held_bytes: usize,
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
        } else if overlap == Overlap::Gets {
            command.line = line.to_vec();
        }
        self.commands.push_back(command);
        self.first_id + self.commands.len() as u64 - 1
    }

    /// Removes the command `id` if it is the first, so that its reply can be written at once.
    pub fn take_first(&mut self, id: u64) -> bool {
        if id != self.first_id {
            return false;
        }
        self.commands.pop_front();
        self.first_id += 1;
        true
    }

    /// Keeps the reply to the command `id` until its turn.
    pub fn hold(&mut self, id: u64, reply: Vec<u8>, is_busy: bool) {
        let command = &mut self.commands[(id - self.first_id) as usize];
        command.is_repeated = is_busy && !command.line.is_empty();
        if command.is_repeated {
            self.open_to = None;
        }
        self.held_bytes += reply.len();
        command.reply = Some(reply);
    }

    /// Adds a reply that follows those of all commands. The connection then takes no further line.
    pub fn add_last_reply(&mut self, reply: Vec<u8>) {
        self.held_bytes += reply.len();
        self.commands.push_back(Command { reply: Some(reply), ..Command::default() });
    }

    /// Removes the first command if it has its reply. Unless it `may_repeat`, `BUSY` is a reply.
    pub fn take_reply(&mut self, may_repeat: bool) -> Option<Vec<u8>> {
        let is_done = |it: &mut Command| it.reply.is_some() && !(it.is_repeated && may_repeat);
        let reply = self.commands.pop_front_if(is_done)?.reply?;
        self.first_id += 1;
        self.held_bytes -= reply.len();
        Some(reply)
    }

    /// Removes all commands, which begin with a GET that is to be repeated. Returns their lines.
    pub fn take_lines(&mut self) -> Vec<u8> {
        debug_assert!(self.commands[0].is_repeated);
        std::mem::take(self).commands.into_iter().flat_map(|command| command.line).collect()
    }

    /// Removes all commands. Returns their replies, up to the last command that has one.
    pub fn abandon(&mut self) -> impl Iterator<Item = Option<Vec<u8>>> + use<> {
        let mut commands = std::mem::take(self).commands;
        while commands.pop_back_if(|command| command.reply.is_none()).is_some() {}
        commands.into_iter().map(|command| command.reply)
    }

    /// Gives back memory that an idle connection does not need.
    pub fn trim(&mut self) {
        if self.is_empty() {
            self.commands = VecDeque::new();
        }
    }
}
