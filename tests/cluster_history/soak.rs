//! Jepsen-style runs of real nodes: history after history under a planned mix of all faults.
//! `scripts/soak.sh` runs it.
//!
//! ```text
//!   round = a new cluster of three, four, or five nodes
//!           step of the plan ─► the fault ends, all nodes are ready, writes go on ─► next step …
//!           until enough operations and faults have taken effect ─► read back, judge
//!   seed of a round = the seed + its number, so --seed can run one round alone
//! ```
//!
//! A round's seed is its whole [`Plan`]. When a fault meets which message is the machine's, so a
//! seed repeats the faults and not the run. Of a round that fails the directory is kept: `plan`
//! (each step, and whether it took effect), `history` (each operation, with its call and return),
//! and the nodes' logs and data.

use crate::disks::slow_syncs;
use crate::faults::{fall_behind, installed, move_leader, remove_and_return, wipe_and_replace};
use crate::load::{Habits, Load, any_seed, given_seed, run_seeded};
use crate::network::Network;
use crate::partitions::PATIENT;
use crate::plan::{Break, Fault, Plan, Step, Who};
use beachdb_env::sim::SimRandom;
use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::Path;
use std::time::{Duration, Instant};
use testkit::cluster::{Cluster, Node};
use testkit::preload::{CLOCKS, preload};
use testkit::{is_root, let_time_pass, wait_until};

/// Steps of a round that must have taken effect, at least.
pub const FAULTS: u64 = 12;
/// Operations of a round that must have succeeded, when `BEACH_SOAK_OPERATIONS` does not say.
const OPERATIONS: u64 = 10_000;
/// How long new rounds are begun, when neither `BEACH_SOAK_ROUNDS` nor `BEACH_SOAK_SECONDS` says.
const SECONDS: u64 = 60;
/// What each write leaves behind fills memtables of 1 MiB soon, so that they are flushed and tables
/// compacted; and some clients give up before a fault is over.
const HABITS: Habits =
    Habits { receipt_bytes: 8_000, timeout: Duration::from_millis(1_500), pause_ms: 2 };
/// For how long a network has been broken when something else happens.
const BEFORE: Duration = Duration::from_millis(100);
/// Slower than those of other tests: a busy machine delays votes, and no leader is elected if they
/// take longer than an election timeout.
const SETTINGS: [&str; 6] =
    ["--heartbeat", "40ms", "--election-timeout", "400ms", "--memtable-size", "1MiB"];
/// The others have elected a leader within this time, and clients have written there.
const LEADS_ON: Duration = Duration::from_millis(1_200);
/// How much longer a sync takes while a node is killed that waits for it.
const LONG_SYNC: Duration = Duration::from_millis(400);
/// `unshare --time --monotonic SECONDS --boottime SECONDS`, before whatever runs a node.
const CLOCK_WORDS: usize = 6;
/// What [`CLOCKS`] calls the files that say how far a node's clocks are ahead. They are beside its
/// data.
const WALL: &str = "WALL_CLOCK";
const BOOT: &str = "BOOT_CLOCK";

/// One round.
pub struct Round<'a> {
    /// Everything that can follow from it does.
    pub seed: u64,
    /// How many operations must succeed.
    pub operations: u64,
    /// Steps that must have taken effect, at least.
    pub faults: u64,
    /// What runs `beachd`, with its arguments; nothing: it runs by itself.
    pub wrap: &'a [String],
    /// In place of the plan: so many nodes, and these faults in turn.
    pub only: Option<(u64, Vec<Fault>)>,
}

/// What became of the faults.
#[derive(Default)]
pub struct Tally {
    /// How often each kind took effect, and how often it did not.
    kinds: BTreeMap<String, (u64, u64)>,
    /// By the reason: the kinds that cannot be here.
    left_out: BTreeMap<String, BTreeSet<String>>,
}

impl Tally {
    fn add(&mut self, kind: String, took: bool) {
        let (yes, no) = self.kinds.entry(kind).or_default();
        *(if took { yes } else { no }) += 1;
    }

    fn leave_out(&mut self, kind: String, why: &str) {
        self.left_out.entry(why.to_owned()).or_default().insert(kind);
    }

    fn took(&self) -> u64 {
        self.kinds.values().map(|(yes, _)| yes).sum()
    }

    fn merge(&mut self, other: Self) {
        for (kind, (yes, no)) in other.kinds {
            let sum = self.kinds.entry(kind).or_default();
            *sum = (sum.0 + yes, sum.1 + no);
        }
        for (why, kinds) in other.left_out {
            self.left_out.entry(why).or_default().extend(kinds);
        }
    }

    /// For the last line: nothing, or what was left out. `.ci/run` and `scripts/nightly.sh` repeat
    /// it.
    fn left_out(&self) -> String {
        let reason = |(why, kinds): (&String, &BTreeSet<String>)| {
            let kinds: Vec<&str> = kinds.iter().map(String::as_str).collect();
            format!("{} ({why})", kinds.join(", "))
        };
        let reasons: Vec<String> = self.left_out.iter().map(reason).collect();
        if reasons.is_empty() {
            String::new()
        } else {
            format!("; left out: {}", reasons.join(", "))
        }
    }
}

#[test]
fn the_last_line_of_a_soak_says_what_was_left_out() {
    let (mut all, mut round) = (Tally::default(), Tally::default());
    round.add("Killed".to_owned(), true);
    assert_eq!(round.left_out(), "");
    for kind in ["Deaf", "Apart", "Deaf"] {
        round.leave_out(kind.to_owned(), "no network");
    }
    round.leave_out("ClockJumped".to_owned(), "needs root");
    all.merge(round);
    assert_eq!(all.left_out(), "; left out: ClockJumped (needs root), Apart, Deaf (no network)");
}

impl std::fmt::Display for Tally {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for (kind, (yes, no)) in &self.kinds {
            write!(f, "\n{yes:>7}  {kind}")?;
            if *no > 0 {
                write!(f, " ({no} without effect)")?;
            }
        }
        Ok(())
    }
}

fn setting(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok().filter(|text| !text.is_empty());
    text.map(|text| text.parse().expect("a number"))
}

#[test]
#[ignore = "it takes minutes: bash scripts/soak.sh --seed N --minutes M"]
fn soak() {
    let rounds = setting("BEACH_SOAK_ROUNDS");
    let operations = setting("BEACH_SOAK_OPERATIONS").unwrap_or(OPERATIONS);
    let time = Duration::from_secs(setting("BEACH_SOAK_SECONDS").unwrap_or(SECONDS));
    let first = given_seed().unwrap_or_else(|| any_seed() % 1_000_000);
    let (begin, mut round, mut all, mut faults) = (Instant::now(), 0, 0, Tally::default());
    while rounds.map_or(begin.elapsed() < time, |rounds| round < rounds) {
        let seed = first.wrapping_add(round);
        let again =
            format!("bash scripts/soak.sh --seed {seed} --rounds 1 --operations {operations}");
        println!("round {round}: {again}");
        let began = Instant::now();
        let planned = Round { seed, operations, faults: FAULTS, wrap: &[], only: None };
        match planned.run() {
            Ok((succeeded, tally)) => {
                let (took, seconds) = (tally.took(), began.elapsed().as_secs_f32());
                println!(
                    "round {round}: passed in {seconds:.1} s, {succeeded} operations, {took} faults"
                );
                all += succeeded;
                faults.merge(tally);
            }
            Err(failure) => {
                println!("round {round} failed: seed {seed}");
                failure.ended.iter().for_each(|node| println!("{node}"));
                println!("{round} passed, 1 failed\nkept: {}\nagain: {again}", failure.kept);
                resume_unwind(failure.panic);
            }
        }
        round += 1;
    }
    println!("{round} histories of {all} operations under {} faults:{faults}", faults.took());
    println!("{round} passed, 0 failed, from seed {first} on{}", faults.left_out());
}

/// What became of a round that was not right.
pub struct Failure {
    /// Its panic has said what is wrong.
    pub panic: Box<dyn Any + Send>,
    /// The last words of a node that ended by itself: then the others, or the test, may have waited
    /// for it in vain.
    pub ended: Option<String>,
    /// Its directory.
    pub kept: String,
}

impl Round<'_> {
    /// How many operations succeeded, under which faults.
    pub fn run(&self) -> Result<(u64, Tally), Failure> {
        let mut random = SimRandom::new(self.seed);
        let nodes = [3, 3, 3, 4, 5][random.below(5) as usize];
        let (nodes, mut steps) = match &self.only {
            Some((nodes, faults)) => (*nodes, Plan::only(self.seed, *nodes, faults)),
            None => (nodes, Plan::new(self.seed, nodes)),
        };
        let network = Network::open(nodes);
        let mut cluster = network
            .as_ref()
            .map_or_else(|| Cluster::prepared(nodes), |network| Cluster::at(network.places()));
        cluster.args = SETTINGS.map(str::to_owned).to_vec();
        // Each look at a clock is a few system calls then.
        let clocks = match self.only {
            None => preload(cluster.dir.path(), CLOCKS).map_err(String::from),
            Some(_) => Err("only some faults are wanted".to_owned()),
        };
        for node in &mut cluster.nodes {
            if let Ok(library) = &clocks {
                let file =
                    |clock: &str| format!("{clock}={}", node.data.with_extension(clock).display());
                node.wrap.extend(["env".to_owned(), library.clone(), file(WALL), file(BOOT)]);
            }
            node.wrap.extend_from_slice(self.wrap);
        }
        let mut plan = String::new();
        writeln!(plan, "{nodes} nodes").expect("a string");
        if let Some(patient) = steps.patient {
            writeln!(plan, "node {patient} is patient").expect("a string");
            cluster.nodes[patient as usize - 1].own = PATIENT.map(str::to_owned).to_vec();
        }
        let by_lease = self.only.is_none() && self.seed.is_multiple_of(3);
        if by_lease {
            writeln!(plan, "reads go by lease").expect("a string");
            cluster.args.push("--lease-reads".to_owned());
        }
        plan.lines().for_each(|line| println!("  {line}"));
        cluster.dir.disable_cleanup(true);
        let kept = cluster.dir.path().to_owned();
        let (mut tally, mut operations) = (Tally::default(), 0);
        let mut run = || {
            let name = format!("seed {}", self.seed);
            run_seeded(&name, self.seed, HABITS, &mut cluster, |cluster, load| {
                let network = network.as_ref();
                let mut mix = Mix { cluster, load, network, clocks: &clocks, nodes };
                while tally.took() < self.faults || load.operations() < self.operations {
                    let step = steps.next().expect("a plan has no end");
                    // This sets a clock ahead by more than the time that passes: no lease holds
                    // against that.
                    if by_lease && step.fault.kind().starts_with("Suspended") {
                        continue;
                    }
                    write!(plan, "{step:?}").expect("a string");
                    fs::write(kept.join("plan"), &plan).expect("a file beside the nodes'");
                    let kind = step.fault.kind();
                    let outcome = match mix.strike(&step) {
                        Ok(took) => {
                            tally.add(kind, took);
                            if took {
                                "took effect".to_owned()
                            } else {
                                "without effect".to_owned()
                            }
                        }
                        Err(why) => {
                            tally.leave_out(kind, &why);
                            format!("left out: {why}")
                        }
                    };
                    println!("  {step:?}: {outcome}");
                    writeln!(plan, ": {outcome}").expect("a string");
                }
                operations = load.operations();
            });
        };
        let outcome = catch_unwind(AssertUnwindSafe(|| match &network {
            Some(network) => network.inside(run),
            None => run(),
        }));
        let outcome = outcome.and_then(|()| catch_unwind(|| nobody_panicked(&kept)));
        match outcome {
            Ok(()) => {
                cluster.dir.disable_cleanup(false);
                Ok((operations, tally))
            }
            Err(panic) => {
                let ended = cluster.nodes.iter_mut().find_map(last_words);
                Err(Failure { panic, ended, kept: kept.display().to_string() })
            }
        }
    }
}

/// What a node said at last, if it ended by itself.
fn last_words(node: &mut Node) -> Option<String> {
    let ended = !node.daemon.as_mut()?.is_running();
    let log = ended.then(|| node.log())?;
    let last = log.lines().next_back().unwrap_or_default();
    Some(format!("node {} ended by itself: {last}", node.id))
}

/// Of all processes that ran there: what one says at its end is lost with it, but not its log.
fn nobody_panicked(directory: &Path) {
    for entry in fs::read_dir(directory).expect("the cluster's directory") {
        let path = entry.expect("an entry").path();
        if path.extension().is_some_and(|extension| extension == "log") {
            let log = fs::read_to_string(&path).expect("a log");
            assert!(!log.contains("panicked"), "{}:\n{log}", path.display());
        }
    }
}

/// A round that runs.
struct Mix<'a> {
    cluster: &'a mut Cluster,
    load: &'a Load,
    /// `None` where there can be none: then nothing is cut.
    network: Option<&'a Network>,
    /// What lets the clocks of running nodes be set, or why nothing does.
    clocks: &'a Result<String, String>,
    nodes: u64,
}

/// Whether a fault took effect, or why it cannot be here.
type Took = Result<bool, String>;

impl Mix<'_> {
    /// One step, and the end of it.
    fn strike(&mut self, step: &Step) -> Took {
        let leader = self.cluster.leader();
        let took = match &step.fault {
            Fault::Network(broken) => self.broken(broken, leader, |_| {
                let_time_pass(step.hold);
                Ok(true)
            }),
            Fault::Both(broken, fault) => self.broken(broken, leader, |mix| {
                let_time_pass(BEFORE);
                mix.happens(fault, leader, step.hold)
            }),
            Fault::LeadsOnAlone(patient) if self.network.is_some() => {
                move_leader(self.cluster, *patient);
                self.broken(&Break::Apart(vec![Who::Leader]), *patient, |_| {
                    let_time_pass(step.hold + LEADS_ON);
                    Ok(true)
                })
            }
            fault => self.happens(fault, leader, step.hold),
        };
        let all: Vec<u64> = (1..=self.nodes).collect();
        self.cluster.wait_ready(&all);
        self.load.goes_on();
        self.load.check_reads(self.cluster);
        took
    }

    /// Something happens in a network that is broken like this; it took effect if packets were lost
    /// or delayed, too.
    fn broken(
        &mut self,
        broken: &Break,
        leader: u64,
        happens: impl FnOnce(&mut Self) -> Took,
    ) -> Took {
        let network = self.network.ok_or("there is no network that can be broken")?;
        let (passed, lost) = network.packets();
        for command in broken.commands(self.nodes, leader) {
            network.tell(&command);
        }
        let happened = happens(self);
        let now = network.packets();
        network.heal();
        let met = if matches!(broken, Break::Delay(..)) { now.0 > passed } else { now.1 > lost };
        Ok(happened? && met)
    }

    fn happens(&mut self, fault: &Fault, leader: u64, hold: Duration) -> Took {
        let is = |who: &Who| match who {
            Who::Leader => leader,
            Who::Node(node) => *node,
        };
        match fault {
            Fault::Killed(victims) => {
                let victims: BTreeSet<u64> = victims.iter().map(is).collect();
                victims.iter().for_each(|victim| self.kill(*victim));
                let_time_pass(hold);
                victims.iter().for_each(|victim| self.cluster.spawn(*victim));
            }
            Fault::KilledInSync(victims) => {
                let victims: BTreeSet<u64> = victims.iter().map(is).collect();
                let pid = |victim: &u64| self.cluster.daemon(*victim).pid();
                let slow = victims.iter().map(|victim| slow_syncs(pid(victim), LONG_SYNC));
                let slow = slow.collect::<Result<Vec<_>, _>>()?;
                let_time_pass(hold.min(2 * LONG_SYNC));
                victims.iter().for_each(|victim| self.kill(*victim));
                drop(slow);
                victims.iter().for_each(|victim| self.cluster.spawn(*victim));
            }
            Fault::Paused(victims) => {
                let victims: BTreeSet<u64> = victims.iter().map(is).collect();
                let daemon = |victim: &u64| self.cluster.node(*victim).daemon.as_ref();
                let daemons: Vec<_> = victims.iter().filter_map(daemon).collect();
                daemons.iter().for_each(|daemon| daemon.signal("STOP"));
                let_time_pass(hold);
                let stopped = daemons.iter().all(|daemon| daemon.is_stopped());
                daemons.iter().for_each(|daemon| daemon.signal("CONT"));
                return Ok(stopped);
            }
            Fault::ClockJumped(who, seconds) => return self.jump_clock(is(who), *seconds, hold),
            Fault::Suspended(who, seconds) => {
                let node = self.cluster.node(is(who));
                let ahead = fs::read_to_string(node.data.with_extension(BOOT));
                let ahead: i64 = ahead.map_or(0, |text| text.parse().expect("seconds"));
                let daemon = node.daemon.as_ref().expect("it runs");
                daemon.signal("STOP");
                let_time_pass(hold);
                let set = self.set_clock(node, BOOT, ahead + seconds);
                daemon.signal("CONT");
                return set;
            }
            Fault::WallClockSet(who, seconds) => {
                let set = self.set_clock(self.cluster.node(is(who)), WALL, *seconds);
                let_time_pass(hold);
                return set;
            }
            Fault::SlowDisk(who, ms) => {
                let daemon = self.cluster.daemon(is(who));
                let slow = slow_syncs(daemon.pid(), Duration::from_millis(*ms))?;
                let_time_pass(hold);
                drop(slow);
            }
            Fault::RollingRestart => {
                for node in 1..=self.nodes {
                    self.cluster.terminate(node);
                    self.cluster.spawn(node);
                    self.cluster.wait_ready(&[node]);
                }
            }
            Fault::LeadMoved(to) => {
                move_leader(self.cluster, *to);
                return Ok(*to != leader);
            }
            Fault::DiskReplaced(who) => wipe_and_replace(self.cluster, self.load, is(who)),
            Fault::MemberRemoved(who) => {
                remove_and_return(self.cluster, self.load, is(who), hold);
            }
            Fault::FellBehind(who) => {
                let victim = is(who);
                fall_behind(self.cluster, victim);
                self.cluster.spawn(victim);
                self.cluster.wait_ready(&[victim]);
                assert!(installed(self.cluster, victim) >= 1, "it needs a snapshot");
            }
            Fault::LeadsOnAlone(_) | Fault::Network(_) | Fault::Both(..) => {
                return Err("there is no network that can be broken".into());
            }
        }
        Ok(true)
    }

    /// A node that ended by itself is not killed but a finding.
    fn kill(&mut self, victim: u64) {
        let daemon = self.cluster.nodes[victim as usize - 1].daemon.as_mut().expect("it runs");
        assert!(daemon.is_running(), "node {victim} ended by itself; its log:\n{}", daemon.log());
        self.cluster.kill(victim);
    }

    /// Sets a clock of a running node to `ahead` seconds ahead of the machine's. Returns whether
    /// the node uses that clock.
    fn set_clock(&self, node: &Node, clock: &str, ahead: i64) -> Took {
        self.clocks.as_ref().map_err(String::clone)?;
        fs::write(node.data.with_extension(clock), ahead.to_string()).expect("a file of ours");
        let pid = node.daemon.as_ref().expect("it runs").pid();
        let maps = fs::read_to_string(format!("/proc/{pid}/maps")).expect("it runs");
        Ok(maps.contains("/preload-"))
    }

    /// Restarts a node with another monotonic clock, in a time namespace.
    fn jump_clock(&mut self, victim: u64, ahead: u64, hold: Duration) -> Took {
        let clock = |node: &Node| {
            let pid = node.daemon.as_ref().expect("it runs").pid();
            fs::read_link(format!("/proc/{pid}/ns/time"))
        };
        let ours = fs::read_link("/proc/self/ns/time").map_err(|_| "no time namespaces here")?;
        if !is_root() {
            return Err("a time namespace needs root".into());
        }
        self.kill(victim);
        let_time_pass(hold);
        let wrap = &mut self.cluster.nodes[victim as usize - 1].wrap;
        if wrap.first().is_some_and(|word| word == "unshare") {
            drop(wrap.drain(..CLOCK_WORDS));
        }
        let ahead = ahead.to_string();
        let words: [&str; CLOCK_WORDS] =
            ["unshare", "--time", "--monotonic", &ahead, "--boottime", &ahead];
        wrap.splice(0..0, words.map(str::to_owned));
        self.cluster.spawn(victim);
        // `unshare` may not have become the daemon yet.
        wait_until("another clock", || {
            clock(self.cluster.node(victim)).is_ok_and(|theirs| theirs != ours)
        });
        Ok(true)
    }
}
