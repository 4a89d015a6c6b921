//! What happens to the cluster of a round: all of it follows from the seed.
//!
//! ```text
//!   seed ─► one of each kind, shuffled ─► step, step, … ─► shuffled again
//!   step: a fault of the network, of nodes, or of both ─► a while ─► the fault ends
//! ```
//!
//! Who leads is known only when a step begins, so a plan says *the leader*; everything else is a
//! number.

use beachdb_env::sim::SimRandom;
use std::collections::VecDeque;
use std::time::Duration;

/// A node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Who {
    /// Whoever leads when the step begins.
    Leader,
    /// The one with this number.
    Node(u64),
}

/// A temporary fault or operation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Fault {
    /// SIGKILL, and started again.
    Killed(Vec<Who>),
    /// The same to nodes that wait for their disks, which are slow just then.
    KilledInSync(Vec<Who>),
    /// SIGSTOP, and SIGCONT.
    Paused(Vec<Who>),
    /// Killed, and back with a monotonic clock that is this many seconds ahead of the machine's.
    ClockJumped(Who, u64),
    /// Its machine is suspended, for so many seconds by its monotonic clock: that one jumps in no
    /// other way, and never goes back.
    Suspended(Who, i64),
    /// While it runs, its wall clock is set to this many seconds ahead of the machine's (negative:
    /// behind).
    WallClockSet(Who, i64),
    /// Each of its syncs takes this many milliseconds more.
    SlowDisk(Who, u64),
    /// SIGTERM, one after the other.
    RollingRestart,
    /// This node is to lead.
    LeadMoved(u64),
    /// Its disk is wiped; it is replaced by the documented command.
    DiskReplaced(Who),
    /// It is removed from the members for a while, and joins again with an empty disk.
    MemberRemoved(Who),
    /// It is down until the others have given up the log that it misses.
    FellBehind(Who),
    /// The patient node is made to lead and then cut off: it believes for long that it leads on,
    /// and its clients stay with it.
    LeadsOnAlone(u64),
    /// The network is broken.
    Network(Break),
    /// And meanwhile something happens to nodes.
    Both(Break, Box<Self>),
}

/// How a network breaks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Break {
    /// These nodes do not see the others, nor the others them.
    Apart(Vec<Who>),
    /// Two halves see each other only through this node.
    Bridge(Who),
    /// It hears no other node.
    Deaf(Who),
    /// No other node hears it.
    Mute(Who),
    /// Nothing passes from the one to the other.
    Links(Vec<(u64, u64)>),
    /// It hears clients, which do not hear it.
    Unanswered(Who),
    /// This percentage of all packets is lost.
    Loss(u64),
    /// All packets take this many milliseconds, and up to so many more.
    Delay(u64, u64),
}

/// A fault, and how long it lasts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Step {
    /// What.
    pub fault: Fault,
    /// From when it is there until all is well again.
    pub hold: Duration,
}

impl Fault {
    /// Its name in the summary: that of the first word, or both.
    pub fn kind(&self) -> String {
        let word = |text: String| text.split(['(', ' ']).next().unwrap_or_default().to_owned();
        match self {
            Self::Network(broken) => word(format!("{broken:?}")),
            Self::Both(_, other) => format!("{} in a broken network", other.kind()),
            other => word(format!("{other:?}")),
        }
    }
}

/// The steps of a round, without end.
pub struct Plan {
    /// A node whose election timeout is ten times that of the others, as if its clock were slow.
    pub patient: Option<u64>,
    random: SimRandom,
    nodes: u64,
    /// In place of all kinds: these in turn.
    only: VecDeque<Fault>,
    /// Kinds that are still to come before all begin again.
    deck: Vec<u8>,
}

/// One of each in turn; see [`Plan::fault`].
const KINDS: u8 = 26;

impl Plan {
    /// For a cluster of this many nodes.
    pub fn new(seed: u64, nodes: u64) -> Self {
        let mut random = SimRandom::new(seed);
        let patient = random.chance(1, 2).then(|| 1 + random.below(nodes));
        Self { patient, random, nodes, only: VecDeque::new(), deck: Vec::new() }
    }

    /// These faults in turn, and nothing else.
    pub fn only(seed: u64, nodes: u64, faults: &[Fault]) -> Self {
        let patient = faults.iter().find_map(|fault| match fault {
            Fault::LeadsOnAlone(patient) => Some(*patient),
            _ => None,
        });
        Self { patient, only: faults.iter().cloned().collect(), ..Self::new(seed, nodes) }
    }

    fn shuffle<T>(&mut self, items: &mut [T]) {
        for last in (1..items.len()).rev() {
            items.swap(last, self.random.below(last as u64 + 1) as usize);
        }
    }

    /// The leader, as often as not.
    fn anybody(&mut self) -> Who {
        let node = 1 + self.random.below(self.nodes);
        if self.random.chance(1, 2) { Who::Leader } else { Who::Node(node) }
    }

    /// This many different ones.
    fn some(&mut self, many: u64) -> Vec<Who> {
        let mut nodes: Vec<u64> = (1..=self.nodes).collect();
        self.shuffle(&mut nodes);
        nodes.into_iter().take(many as usize).map(Who::Node).collect()
    }

    /// Mostly one; all of them are not rare.
    fn victims(&mut self) -> Vec<Who> {
        match self.random.below(6) {
            0..3 => vec![self.anybody()],
            3 => self.some(2),
            4 => self.some(self.nodes / 2 + 1),
            _ => self.some(self.nodes),
        }
    }

    fn broken(&mut self) -> Break {
        let kind = self.random.below(6) as u8;
        self.broken_like(kind)
    }

    fn broken_like(&mut self, kind: u8) -> Break {
        match kind {
            0 => Break::Apart(self.some(self.nodes / 2)),
            1 => Break::Apart(vec![self.anybody()]),
            2 => Break::Bridge(self.anybody()),
            3 => Break::Deaf(self.anybody()),
            4 => Break::Mute(self.anybody()),
            5 => {
                let links: Vec<(u64, u64)> = pairs(self.nodes).collect();
                Break::Links(links.into_iter().filter(|_| self.random.chance(1, 3)).collect())
            }
            6 => Break::Unanswered(self.anybody()),
            7 => Break::Loss(1 + self.random.below(30)),
            _ => Break::Delay(self.random.below(50), 1 + self.random.below(100)),
        }
    }

    /// What happens to processes, in a network that may be broken.
    fn process(&mut self, kind: u8) -> Fault {
        match kind {
            0 => Fault::Killed(self.victims()),
            1 => Fault::Killed(vec![Who::Leader]),
            2 => Fault::Paused(self.victims()),
            3 => Fault::Paused(vec![Who::Leader]),
            4 => Fault::ClockJumped(self.anybody(), 1 + self.random.below(10_000_000)),
            5 => Fault::Suspended(self.anybody(), 1 + self.random.below(1_000_000) as i64),
            6 => {
                // A generation to both sides.
                let seconds = self.random.below(2_000_000_000) as i64 - 1_000_000_000;
                Fault::WallClockSet(self.anybody(), seconds)
            }
            _ => Fault::SlowDisk(self.anybody(), 20 + self.random.below(600)),
        }
    }

    fn fault(&mut self, kind: u8) -> Fault {
        match kind {
            0..8 => self.process(kind),
            8..17 => Fault::Network(self.broken_like(kind - 8)),
            17 | 18 => {
                let broken = self.broken();
                let kind = self.random.below(8) as u8;
                Fault::Both(broken, Box::new(self.process(kind)))
            }
            19 => Fault::LeadMoved(1 + self.random.below(self.nodes)),
            20 => match self.random.below(3) {
                0 => Fault::RollingRestart,
                1 => Fault::DiskReplaced(self.anybody()),
                _ => Fault::MemberRemoved(self.anybody()),
            },
            21 => {
                let many = self.nodes / 2 + self.random.below(self.nodes.div_ceil(2) + 1);
                Fault::KilledInSync(self.some(many))
            }
            22 if self.random.chance(1, 3) => Fault::FellBehind(self.anybody()),
            22 => Fault::LeadMoved(1 + self.random.below(self.nodes)),
            // It accepts writes, but cannot replicate them.
            23 => Fault::Both(
                Break::Unanswered(Who::Leader),
                Box::new(Fault::Killed(vec![Who::Leader])),
            ),
            _ => match self.patient {
                Some(patient) => Fault::LeadsOnAlone(patient),
                None => Fault::Network(Break::Apart(vec![Who::Leader])),
            },
        }
    }
}

impl Iterator for Plan {
    type Item = Step;

    fn next(&mut self) -> Option<Step> {
        // From less than an election timeout to a few.
        let hold = Duration::from_millis(50 + self.random.below(1_600));
        if let Some(fault) = self.only.pop_front() {
            self.only.push_back(fault.clone());
            return Some(Step { fault, hold });
        }
        if self.deck.is_empty() {
            let mut deck: Vec<u8> = (0..KINDS).collect();
            self.shuffle(&mut deck);
            self.deck = deck;
        }
        let kind = self.deck.pop()?;
        Some(Step { fault: self.fault(kind), hold })
    }
}

/// Every node with every other one, in both directions.
pub fn pairs(nodes: u64) -> impl Iterator<Item = (u64, u64)> {
    (1..=nodes).flat_map(move |a| (1..=nodes).filter(move |b| *b != a).map(move |b| (a, b)))
}

impl Break {
    /// Its commands to `scripts/lib/netswitch.py`; the clients' number is the one after the last
    /// node's.
    pub fn commands(&self, nodes: u64, leader: u64) -> Vec<String> {
        let is = |who: Who| match who {
            Who::Leader => leader,
            Who::Node(node) => node,
        };
        let cut = |lost: &dyn Fn(u64, u64) -> bool| {
            let links = pairs(nodes).filter(|(from, to)| lost(*from, *to));
            links.map(|(from, to)| format!("cut {from} {to}")).collect()
        };
        match self {
            Self::Apart(some) => {
                let apart: Vec<u64> = some.iter().map(|who| is(*who)).collect();
                cut(&|from, to| apart.contains(&from) != apart.contains(&to))
            }
            Self::Bridge(who) => {
                let middle = is(*who);
                // The others in turn to the one half and to the other.
                let half = |node: u64| (node - u64::from(node > middle)) % 2;
                cut(&|from, to| from != middle && to != middle && half(from) != half(to))
            }
            Self::Deaf(who) => cut(&|_, to| to == is(*who)),
            Self::Mute(who) => cut(&|from, _| from == is(*who)),
            Self::Links(links) => cut(&|from, to| links.contains(&(from, to))),
            Self::Unanswered(who) => vec![format!("cut {} {}", is(*who), nodes + 1)],
            Self::Loss(percent) => vec![format!("loss {percent}")],
            Self::Delay(ms, more) => vec![format!("delay {ms} {more}")],
        }
    }
}

#[test]
fn a_plan_follows_from_its_seed_and_has_every_kind_of_fault() {
    let steps = |seed, nodes| Plan::new(seed, nodes).take(200).collect::<Vec<_>>();
    assert_eq!(steps(7, 3), steps(7, 3));
    assert_ne!(steps(7, 3), steps(8, 3));
    // One of them has a patient node.
    let steps = (0..9).flat_map(|seed| steps(seed, 5));
    let kinds: std::collections::BTreeSet<String> = steps.map(|step| step.fault.kind()).collect();
    let expected = [
        "Apart",
        "Bridge",
        "ClockJumped",
        "Deaf",
        "Delay",
        "DiskReplaced",
        "FellBehind",
        "Killed",
        "KilledInSync",
        "LeadMoved",
        "LeadsOnAlone",
        "Links",
        "Loss",
        "MemberRemoved",
        "Mute",
        "Paused",
        "RollingRestart",
        "SlowDisk",
        "Suspended",
        "Unanswered",
        "WallClockSet",
    ];
    let missing: Vec<&str> = expected.into_iter().filter(|kind| !kinds.contains(*kind)).collect();
    assert_eq!(missing, Vec::<&str>::new(), "{kinds:?}");
}

#[test]
fn broken_networks_have_the_shape_that_they_say() {
    let commands = |broken: Break, nodes| broken.commands(nodes, 2).join(", ");
    assert_eq!(commands(Break::Apart(vec![Who::Leader]), 3), "cut 1 2, cut 2 1, cut 2 3, cut 3 2");
    assert_eq!(commands(Break::Bridge(Who::Leader), 3), "cut 1 3, cut 3 1");
    assert_eq!(
        commands(Break::Bridge(Who::Node(3)), 5),
        "cut 1 2, cut 1 5, cut 2 1, cut 2 4, cut 4 2, cut 4 5, cut 5 1, cut 5 4"
    );
    assert_eq!(commands(Break::Deaf(Who::Node(1)), 3), "cut 2 1, cut 3 1");
    assert_eq!(commands(Break::Mute(Who::Node(1)), 3), "cut 1 2, cut 1 3");
    assert_eq!(commands(Break::Unanswered(Who::Leader), 3), "cut 2 4");
}
