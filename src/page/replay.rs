//! [`Recording`]: the frames of a simulated run, and the file that replays them.

use crate::files;
use crate::frame::{Event, Frame, Messages, millis};
use beachdb_base::Nanos;
use beachdb_doctor::{Finding, Level};
use beachdb_raft::Message;
use beachdb_raft::message::{AppendOutcome, Body};
use serde_json::{Value, json};

/// Above this number of frames, older ones are merged. The end of a run keeps all its frames,
/// because a broken rule is there.
const MAX_FRAMES: usize = 1_200;
/// A frame keeps the last of its events.
const MAX_FRAME_EVENTS: usize = 32;

/// The frames so far, and what has happened since the last one.
#[derive(Debug, Default)]
pub struct Recording {
    title: String,
    frames: Vec<Frame>,
    next: Frame,
    /// In a lesson: its chapter, its code, and the next lesson. Otherwise null.
    pub(crate) lesson: Value,
}

impl Recording {
    /// An empty one. The page shows `title` as its heading.
    #[must_use]
    pub fn new(title: String) -> Self {
        Self { title, ..Self::default() }
    }

    /// A message was sent.
    pub fn message(&mut self, message: &Message, lost: bool) {
        let (from, to) = (message.from.node.0, message.to.node.0);
        add(&mut self.next.messages, Messages { from, to, kind: kind(message), lost });
    }

    /// Something has happened that the list of events shows.
    pub fn event(&mut self, now: Nanos, text: String) {
        self.next.events.push(Event { at_ms: millis(now), text, id: None });
    }

    /// Ends a frame with the state of the nodes, and in a lesson with a sentence.
    pub fn frame(&mut self, now: Nanos, nodes: Vec<Value>, caption: Option<String>) {
        let next = std::mem::take(&mut self.next);
        self.frames.push(Frame { at_ms: millis(now), nodes, caption, ..next });
        if self.frames.len() > MAX_FRAMES {
            self.merge_old_frames();
        }
    }

    /// The run has broken a rule. The page opens at this frame.
    pub fn broken(&mut self, rule: &str, seen: &str, todo: String) {
        let what = format!("the rule {rule} is broken");
        let last = self.frames.last().cloned().unwrap_or_default();
        let next = std::mem::take(&mut self.next);
        let (nodes, seen) = (Vec::new(), seen.to_owned());
        let findings = vec![Finding { rule: "broken", level: Level::Now, nodes, what, seen, todo }];
        self.frames.push(Frame { at_ms: last.at_ms, nodes: last.nodes, findings, ..next });
    }

    /// Merges every second frame of the older two thirds into its successor.
    fn merge_old_frames(&mut self) {
        let recent = self.frames.split_off(self.frames.len() / 3 * 2);
        let mut old = std::mem::take(&mut self.frames).into_iter();
        while let (Some(mut first), Some(second)) = (old.next(), old.next()) {
            second.messages.iter().for_each(|more| add(&mut first.messages, more.clone()));
            first.events.extend_from_slice(&second.events);
            first.events.drain(..first.events.len().saturating_sub(MAX_FRAME_EVENTS));
            self.frames.push(Frame { messages: first.messages, events: first.events, ..second });
        }
        self.frames.extend(recent);
    }

    /// The frames so far.
    #[must_use]
    pub fn frames(&self) -> &[Frame] {
        &self.frames
    }

    /// One file with the page and all frames.
    #[must_use]
    pub fn html(&self) -> String {
        let frames = serde_json::to_string(&self.frames).expect("a frame has string keys");
        let title = json!(self.title);
        let lesson = &self.lesson;
        files::replay(&format!(r#"{{"title":{title},"frames":{frames},"lesson":{lesson}}}"#))
    }
}

fn add(all: &mut Vec<Messages>, more: Messages) {
    if !all.contains(&more) {
        all.push(more);
    }
}

/// The label of a message's arrow.
#[must_use]
pub fn kind(message: &Message) -> &'static str {
    match &message.body {
        Body::PreVote { .. } => "pre-vote?",
        Body::Vote { .. } => "vote?",
        Body::PreVoteReply { granted: true } | Body::VoteReply { granted: true } => "yes",
        Body::PreVoteReply { .. } | Body::VoteReply { .. } => "no",
        Body::Append(append) if append.entries.is_empty() => "heartbeat",
        Body::Append(_) => "append",
        Body::AppendReply(reply) => match reply.outcome {
            AppendOutcome::Accepted { .. } => "ok",
            AppendOutcome::Rejected { .. } => "mismatch",
        },
        Body::ReadIndex { .. } | Body::ReadIndexReply { .. } => "read index",
        Body::Snapshot(_) => "snapshot",
        Body::SnapshotReply(_) | Body::ProposeReply(_) => "ok",
        Body::TransferNow => "take over",
        Body::Propose(_) => "proposal",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_run_keeps_its_end_and_its_events() {
        let mut recording = Recording::default();
        recording.event(Nanos::ZERO, "first".into());
        (1..=10_000).for_each(|ms| recording.frame(Nanos::from_millis(ms), Vec::new(), None));
        let frames = recording.frames();
        assert!(frames.len() <= MAX_FRAMES && frames.is_sorted_by_key(|frame| frame.at_ms as u64));
        assert_eq!(frames[frames.len() - 400].at_ms, 9_601.0);
        assert_eq!(frames[0].events[0].text, "first");
    }
}
