//! Four short runs that explain Raft and the log, with a sentence for each step.
//!
//! The nodes are the real ones. A lesson only decides about messages, crashes, and puts, and it
//! asserts what its sentences claim.

mod stage;

use crate::replay::{Recording, kind};
use beachdb_base::LogIndex;
use beachdb_raft::message::Body;
use beachdb_raft::{LogView, Message, Role};
use stage::{Fate, Stage};

/// One lesson.
#[derive(Clone, Copy, Debug)]
pub struct Lesson {
    /// Its name in commands and addresses.
    pub name: &'static str,
    /// Its heading.
    pub title: &'static str,
    script: fn(&str) -> Stage,
}

/// All lessons, the easiest first.
pub const LESSONS: [Lesson; 4] = [
    Lesson { name: "election", title: "An election", script: election },
    Lesson { name: "split-vote", title: "A split vote", script: split_vote },
    Lesson { name: "figure-8", title: "Figure 8 of the Raft paper", script: figure_8 },
    Lesson { name: "torn-log", title: "A torn log", script: torn_log },
];

impl Lesson {
    /// The lesson with this name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        LESSONS.into_iter().find(|lesson| lesson.name == name)
    }

    /// Runs it.
    #[must_use]
    pub fn record(&self) -> Recording {
        (self.script)(self.title).finish()
    }
}

const fn all_arrive(_: &Message) -> Fate {
    Fate::Arrives
}

const fn all_wait(_: &Message) -> Fate {
    Fate::Waits
}

fn arrives_if(holds: bool, otherwise: Fate) -> Fate {
    if holds { Fate::Arrives } else { otherwise }
}

/// Only `candidate` can begin an election, because the pre-votes of the others are lost.
fn favors(candidate: u64, message: &Message) -> Fate {
    let is_rival = matches!(message.body, Body::PreVote { .. }) && message.from.node.0 != candidate;
    arrives_if(!is_rival, Fate::IsIgnored)
}

impl Stage {
    fn with_role(&self, role: Role) -> Vec<u64> {
        self.running().into_iter().filter(|node| self.node(*node).role() == role).collect()
    }

    fn leads(&self, node: u64) -> bool {
        self.node(node).role() == Role::Leader
    }

    fn term(&self, node: u64) -> u64 {
        self.node(node).raft().term().0
    }

    fn last(&self, node: u64) -> u64 {
        self.node(node).log().last().0.0
    }

    fn term_at(&self, node: u64, index: u64) -> Option<u64> {
        self.node(node).log().term(LogIndex(index)).map(|term| term.0)
    }

    fn have_applied(&self, index: u64) -> bool {
        self.running().into_iter().all(|node| self.node(node).applied().0 >= index)
    }

    /// Elects node 1, and lets all nodes apply its first entry.
    fn establish(&mut self) {
        self.run(|message| favors(1, message), |stage| stage.have_applied(1));
    }
}

fn election(title: &str) -> Stage {
    let mut stage = Stage::new(title, 3, 1);
    stage.say("Three new nodes start as followers. Each one waits one to two seconds for a leader. The exact time is random.");
    stage.run(all_wait, |stage| !stage.with_role(Role::PreCandidate).is_empty());
    let first = stage.with_role(Role::PreCandidate)[0];
    stage.deliver(all_arrive);
    stage.say(format!("Node {first} times out first, and asks whether the others would vote for it. This pre-vote changes no term, so a node that is cut off cannot disturb a cluster."));
    stage.deliver(all_arrive);
    assert_eq!((stage.node(first).role(), stage.term(first)), (Role::Candidate, 1));
    stage.say(format!("They agree, because they hear no leader either. Node {first} becomes a candidate in term 1, and votes for itself."));
    stage.deliver(all_arrive);
    stage.say("It asks for votes. Each node votes once in a term, and syncs its vote to the disk before it replies.");
    stage.deliver(all_arrive);
    assert!(stage.leads(first) && stage.last(first) == 1);
    stage.say(format!("A majority has voted for node {first}, so it leads term 1. It appends an entry without data."));
    stage.run(all_arrive, |stage| stage.node(first).applied().0 == 1);
    stage.say("The followers store the entry. As soon as a majority has it, the leader commits it, and can serve clients.");
    stage.run(all_arrive, |stage| stage.have_applied(1));
    stage.say("The leader's next message carries its commit index, so the followers apply the entry too. Heartbeats now prevent further elections.");
    stage
}

fn split_vote(title: &str) -> Stage {
    let mut stage = Stage::new(title, 5, 1);
    stage.establish();
    stage.say("Node 1 leads a cluster of five in term 1. A majority is three.");
    stage.crash(1);
    stage.run(|_| Fate::IsIgnored, |stage| !stage.with_role(Role::PreCandidate).is_empty());
    stage.run(all_wait, |stage| stage.with_role(Role::PreCandidate).len() >= 2);
    let ([a, b], [c, d]) = (pair(&stage, Role::PreCandidate), pair(&stage, Role::Follower));
    stage.deliver(all_arrive);
    stage.say(format!("Node 1 fails. The network is slow, so nodes {a} and {b} both time out before their pre-votes arrive."));
    stage.deliver(all_arrive);
    assert_eq!(stage.with_role(Role::Candidate), [a, b]);
    stage.say("A pre-vote promises nothing, so both get a majority. They become candidates in term 2, and each one votes for itself.");
    let is_first = |m: &Message| [(a, c), (b, d)].contains(&(m.from.node.0, m.to.node.0));
    stage.deliver(|message| arrives_if(is_first(message), Fate::Waits));
    stage.say(format!("Node {c} hears from node {a} first, and node {d} from node {b}. Each one gives its only vote of this term."));
    stage.deliver(|message| match kind(message) {
        "vote?" => Fate::Arrives,
        _ => Fate::Waits,
    });
    stage.deliver(all_arrive);
    assert!(stage.with_role(Role::Leader).is_empty());
    stage.say("The later requests are refused. Each candidate has two votes and needs three, so term 2 has no leader.");
    stage.run(all_arrive, |stage| !stage.with_role(Role::Leader).is_empty());
    let leader = stage.with_role(Role::Leader)[0];
    assert_eq!(stage.term(leader), 3);
    stage.say(format!("All nodes wait for a new random time, so a second tie is unlikely. Node {leader} is first, and wins term 3."));
    stage.run(all_arrive, |stage| stage.have_applied(2));
    stage.say("The split vote has cost one timeout. No log has an entry of term 2.");
    stage
}

fn pair(stage: &Stage, role: Role) -> [u64; 2] {
    stage.with_role(role).try_into().expect("two nodes have this role")
}

fn figure_8(title: &str) -> Stage {
    let mut stage = Stage::new(title, 5, 1);
    // Elects a node whose entries then reach no other node.
    let elect = |stage: &mut Stage, node| {
        stage.run(|message| favors(node, message), |stage| stage.leads(node));
    };
    stage.establish();
    stage.say("Is an entry safe as soon as a majority has it? Not always. At first, node 1 leads term 1, and all logs are equal. The terms in the paper are one higher.");

    stage.put(1, 4);
    let reaches_2 = |m: &Message| arrives_if(m.to.node.0 <= 2, Fate::IsLost);
    stage.run(reaches_2, |stage| stage.last(2) == 2);
    stage.say("(a) A client writes entry 2. It reaches only node 2, so it is not committed, and the client gets no reply.");

    stage.crash(1);
    elect(&mut stage, 5);
    stage.deliver(|_| Fate::IsLost);
    assert_eq!([2, 3, 5].map(|node| stage.term_at(node, 2)), [Some(1), None, Some(2)]);
    stage.say("(b) Node 1 fails. Nodes 3 and 4 elect node 5 in term 2. It appends its own entry 2, which reaches no other node.");

    stage.crash(5);
    stage.start(1);
    elect(&mut stage, 1);
    stage.say("(c) Node 5 fails, and node 1 returns. It wins term 3, and appends entry 3.");
    let only_old_entry = |message: &Message| match &message.body {
        Body::Append(append) if !append.entries.is_empty() => {
            let is_old = append.entries.iter().all(|entry| entry.term.0 == 1);
            arrives_if(is_old && message.to.node.0 == 3, Fate::IsLost)
        }
        _ => favors(1, message),
    };
    stage.run(only_old_entry, |stage| {
        let followers = stage.node(1).raft().status().followers;
        followers.iter().filter(|follower| follower.matched.0 == 2).count() == 2
    });
    assert!(stage.term(1) == 3 && stage.node(1).raft().commit().0 < 2);
    stage.say("Node 1 copies its old entry 2 to node 3. A majority now has it, but node 1 does not commit it. A leader counts replicas only for entries of its own term.");

    stage.crash(1);
    stage.start(5);
    elect(&mut stage, 5);
    stage.say("(d) A commit would have been unsafe. Node 1 fails again, and node 5 returns. Its last entry has a later term than those of the voters, so they elect it.");
    stage.start(1);
    stage.run(|message| favors(5, message), |stage| stage.have_applied(3));
    assert_eq!([1, 2, 3].map(|node| stage.term_at(node, 2)), [Some(2); 3]);
    stage.say("Node 5 overwrites entry 2 on nodes 1, 2, and 3. That write was never acknowledged. If entry 3 of term 3 had reached a majority, node 5 could not have won.");
    stage
}

fn torn_log(title: &str) -> Stage {
    // A power loss may keep all of a write, or nothing of it. The seed decides that.
    (1..100).find_map(|seed| try_torn_log(title, seed)).expect("some power loss tears a write")
}

fn try_torn_log(title: &str, seed: u64) -> Option<Stage> {
    let mut stage = Stage::new(title, 3, seed);
    stage.establish();
    stage.put(1, 4);
    stage.run(all_arrive, |stage| stage.have_applied(2));
    stage.say("Node 1 leads, and all three nodes have synced two entries to their disks.");
    stage.put(1, 64 << 10);
    stage.say("A client writes 64 KiB. The leader appends it as entry 3, which needs many sectors of a disk.");
    stage.fail_before_sync(3);
    stage.deliver(all_arrive);
    stage.crash(3);
    stage.say("Both followers write the entry. Node 3 loses power before the sync, so only some of the sectors reach its disk. It has not acknowledged the entry.");
    stage.run(all_arrive, |stage| stage.have_applied(3));
    assert!(stage.acknowledges(1));
    stage.say(
        "Nodes 1 and 2 are a majority, so the entry is committed, and the client gets its reply.",
    );
    stage.start(3);
    stage.recovery(3).contains("torn write").then_some(())?;
    assert_eq!(stage.last(3), 2);
    stage.say("Node 3 restarts, and finds a record with a wrong checksum. The record follows the last known sync, so it is a torn write, and the node truncates it. Damage before that point would stop the node.");
    stage.run(all_arrive, |stage| stage.have_applied(3));
    stage.say("The leader sends entry 3 again. All logs are equal, and nothing is lost.");
    Some(stage)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lessons_happen_as_their_sentences_say() {
        for lesson in LESSONS {
            let recording = lesson.record();
            assert!(recording.frames().len() >= 6, "{}", lesson.name);
            assert!(recording.html() == lesson.record().html(), "{} repeats", lesson.name);
        }
    }
}
