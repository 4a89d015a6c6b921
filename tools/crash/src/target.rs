//! [`Target`]: a database under test, and the loop that crashes it during writes.

use super::ground::Ground;
use super::oracle::{Oracle, Violation};
use super::pipe::Message;
use super::plan::{Mode, Plan, When};
use super::process::{Process, failed};
use super::workload::Content;
use std::path::Path;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

/// Longest time that a target may take to start, to acknowledge a write, or to scan.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// Longest time that writers write in one cycle.
const LONGEST_RUN: Duration = Duration::from_secs(2);

/// How a recovered database is left.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ending {
    /// Killed.
    Kill,
    /// Closed as a careful user would.
    Close,
}

impl Ending {
    /// After the last recovery of a cycle: both in turn.
    pub(crate) const fn of_cycle(cycle: u64) -> Self {
        if cycle.is_multiple_of(2) { Self::Kill } else { Self::Close }
    }
}

/// How the writing ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum End {
    /// It was killed from outside.
    Killed,
    /// It reached the point of the plan, and killed itself there.
    AtPoint,
}

/// What is written to, killed, and recovered.
pub trait Target {
    /// Starts it and the writers, tells `oracle` all they do, crashes it by `plan`. `Err` when it
    /// failed before that.
    fn write_until_killed(&mut self, oracle: &mut Oracle, plan: Plan) -> Result<End, Violation>;
    /// Starts it, reads everything, and leaves it as `ending` says.
    fn recover(&mut self, ending: Ending) -> Result<Content, Violation>;
    /// Runs further checks on copies of the crashed `files`, whose recovery has shown `content`.
    fn audit(&self, _files: &Path, _content: &Content, _cycle: u64) -> Result<(), Violation> {
        Ok(())
    }
}

/// What it means that a process still runs when its time is over.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Overtime {
    /// This is the moment of the plan.
    Planned,
    /// It is slower than the plan: it is killed all the same, but only after one acknowledgement
    /// more.
    Slow,
    /// It is not ready, or takes no writes.
    Stuck,
}

/// Reports what the writers do to `oracle`, and crashes `process` as `plan` says. Then reads the
/// remaining messages until the channel closes. Unless the plan kills it while it starts, it must
/// be ready and accept writes until then. `Err` if neither happens within `patience`, or if its
/// writers give up while it runs.
pub fn feed_and_kill(
    process: &mut Process,
    ground: &Ground,
    messages: &Receiver<Message>,
    oracle: &mut Oracle,
    plan: Plan,
    patience: Duration,
) -> Result<End, Violation> {
    let us = Duration::from_micros;
    let (mut kill_at, mut overtime) = match plan.when {
        When::WhileStarting { after_us } => (Instant::now() + us(after_us), Overtime::Planned),
        When::AfterAcks { .. } | When::AtPoint { .. } => {
            (Instant::now() + patience, Overtime::Stuck)
        }
    };
    let (mut acks, mut complaint) = (0, String::new());
    let ended = loop {
        match messages.recv_timeout(kill_at.saturating_duration_since(Instant::now())) {
            Ok(Message::Ready) if overtime == Overtime::Stuck => {
                (kill_at, overtime) = (Instant::now() + LONGEST_RUN, Overtime::Slow);
            }
            Ok(message) => {
                tell(oracle, &message)?;
                acks += u64::from(matches!(message, Message::Ack { .. }));
                match (message, plan.when) {
                    (Message::Ack { .. }, When::AfterAcks { acks: wanted, then_us })
                        if acks == wanted =>
                    {
                        kill_at = kill_at.min(Instant::now() + us(then_us));
                        overtime = Overtime::Planned;
                    }
                    (Message::Ack { .. }, _) if overtime == Overtime::Stuck => {
                        break process.ended().is_some();
                    }
                    (Message::Refused { why, .. } | Message::Unknown { why, .. }, _) => {
                        complaint = why;
                    }
                    _ => {}
                }
            }
            Err(RecvTimeoutError::Timeout) => match overtime {
                Overtime::Planned => break process.ended().is_some(),
                Overtime::Slow => {
                    (kill_at, overtime) = (Instant::now() + patience, Overtime::Stuck);
                }
                Overtime::Stuck => return Err(takes_no_writes(process, &complaint)),
            },
            // All writers have ended, so the process must have ended.
            Err(RecvTimeoutError::Disconnected) => match process.ends_within(patience) {
                Some(_) => break true,
                None => return Err(takes_no_writes(process, &complaint)),
            },
        }
    };
    if ended && !ground.was_struck(process, plan) {
        return Err(process.obituary("before it was killed"));
    }
    match plan.mode {
        Mode::Kill => process.kill(),
        Mode::Power => ground.crash(process)?,
    }
    messages.iter().try_for_each(|message| tell(oracle, &message))?;
    Ok(if ended { End::AtPoint } else { End::Killed })
}

fn takes_no_writes(process: &Process, complaint: &str) -> Violation {
    let words = process.last_words();
    failed(format!("the process runs, but is not ready or accepts no writes: {complaint}\n{words}"))
}

fn tell(oracle: &mut Oracle, message: &Message) -> Result<(), Violation> {
    match *message {
        Message::Begin { writer, number } => oracle.begin(writer, number),
        Message::Ack { writer, number } => oracle.ack(writer, number),
        Message::Refused { writer, number, .. } => oracle.refused(writer, number),
        // Stays in flight: the recovered content says what became of it.
        Message::Ready | Message::Unknown { .. } => Ok(()),
        Message::Entry { .. } | Message::End { .. } => {
            Err(failed(format!("unexpected message from a writer: {}", message.to_line())))
        }
    }
}
