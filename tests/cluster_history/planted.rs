//! The judges of these tests, judged: known bugs are woken in real nodes, and what their clients
//! see must be rejected.
//!
//! The nodes are `beach-sim --planted NAME beachd …` of a build with the bugs
//! (`src/base/planted.rs`); `scripts/planted.sh --wire` makes one and runs this. Each bug has short
//! rounds of [`soak`](crate::soak) from seed 1 on, until one of them fails. Not to wait for luck,
//! they have only the faults that [`provoke`] it; the operations, the judges, and the moments are
//! those of every round. A bug that such rounds do not meet has a [scenario](crate::scenarios) of
//! its own instead. First the same program must pass the same without a bug.
//!
//! Not every bug can be seen by a client. [`unseen`] says which cannot, and why; the simulator
//! finds all of them.

use crate::network;
use crate::plan::{Break, Fault, Who};
use crate::scenarios::{self, Scenario};
use crate::soak::Round;
use beachdb_base::planted::Bug;
use std::any::Any;
use std::collections::BTreeSet;
use std::fs;
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

/// How long one bug is hunted, when `BEACH_PLANTED_SECONDS` does not say.
const SECONDS: u64 = 120;
/// Short rounds: a bug that shows at all shows soon after a fault.
const OPERATIONS: u64 = 800;
const FAULTS: u64 = 6;
/// Tries without a bug that a busy machine may stall.
const STALLED: u64 = 3;
/// A hunt mostly waits for timeouts, so two cores are enough for this many.
const PARALLEL_HUNTS: usize = 3;

#[test]
#[ignore = "it needs a build with planted bugs: bash scripts/planted.sh --wire"]
fn planted_bugs_are_seen_over_the_wire() {
    // Left out, the faults that some bugs need would be waited for without end.
    assert_eq!(network::probe(), Ok(()), "there is no network that can be broken");
    let text = |name: &str| std::env::var(name).ok().filter(|text| !text.is_empty());
    let program = text("BEACH_PLANTED_SIM").expect("BEACH_PLANTED_SIM, a beach-sim with the bugs");
    let seconds = text("BEACH_PLANTED_SECONDS").map_or(SECONDS, |n| n.parse().expect("seconds"));
    let only = text("BEACH_PLANTED_ONLY").unwrap_or_default();
    for name in only.split(',').filter(|name| !name.is_empty()) {
        assert!(Bug::by_name(name).is_some(), "no bug is named {name}");
    }
    let wanted = |bug: &&Bug| match only.is_empty() {
        true => unseen(**bug).is_none(),
        false => only.split(',').any(|name| name == bug.name()),
    };

    let bugs = Mutex::new(Bug::ALL.iter().filter(wanted));
    let next_bug = || bugs.lock().unwrap().next().copied();
    let sound = Mutex::default();
    let hunt_some = || -> Vec<Hunt> {
        std::iter::from_fn(next_bug).map(|bug| hunt(bug, &program, seconds, &sound)).collect()
    };
    let mut hunts: Vec<Hunt> = thread::scope(|scope| {
        let threads = [(); PARALLEL_HUNTS].map(|()| scope.spawn(hunt_some));
        threads.into_iter().flat_map(|thread| thread.join().expect("a sound test")).collect()
    });
    hunts.sort_by_key(|hunt| hunt.bug.name());

    println!("| bug | what is wrong | seen | tries | seconds |\n|---|---|---|---|---|");
    for hunt in &hunts {
        println!("{}", hunt.row);
    }
    println!();
    for bug in Bug::ALL {
        if let Some(why) = unseen(*bug) {
            println!("not hunted: {}: {why}", bug.name());
        }
    }
    let missed: Vec<&str> =
        hunts.iter().filter(|it| !it.is_found).map(|it| it.bug.name()).collect();
    println!("{} found, {} not found", hunts.len() - missed.len(), missed.len());
    assert!(missed.is_empty(), "not found: {missed:?}");
}

/// The result of the search for one bug.
struct Hunt {
    bug: Bug,
    is_found: bool,
    row: String,
}

/// `sound` has the tests that some hunt already runs without a bug.
fn hunt(bug: Bug, program: &str, seconds: u64, sound: &Mutex<BTreeSet<String>>) -> Hunt {
    let (scenario, faults) = (scenarios::of(bug), provoke(bug));
    let look = |seed: u64, wrap: &[String]| match scenario {
        Some(scenario) => seen_in(scenario, wrap),
        None => seen(seed, wrap, &faults),
    };
    let how = match scenario {
        Some(_) => format!("the scenario of {}", bug.name()),
        None => format!("{faults:?}"),
    };
    if sound.lock().unwrap().insert(how.clone()) {
        assert_sound(program, &how, look);
    }

    let wrap = [program, "--planted", bug.name(), "beachd"].map(str::to_owned);
    let (begin, mut found, mut seed) = (Instant::now(), None, 0);
    while found.is_none() && begin.elapsed() < Duration::from_secs(seconds) {
        seed += 1;
        match look(seed, &wrap) {
            Some(seen) if is_stall(&seen) => println!("{} may have stalled it: {seen}", bug.name()),
            seen => found = seen,
        }
    }

    let what = found.as_deref().unwrap_or("**not found**");
    let took = begin.elapsed().as_secs();
    let row = format!("| {} | {} | {what} | {seed} | {took} |", bug.name(), bug.what());
    println!("{row}");
    Hunt { bug, is_found: found.is_some(), row }
}

/// What is wrong in a round under these faults, if anything is.
fn seen(seed: u64, wrap: &[String], faults: &(u64, Vec<Fault>)) -> Option<String> {
    let only = Some(faults.clone());
    let round = Round { seed, operations: OPERATIONS, faults: FAULTS, wrap, only };
    let failure = round.run().err()?;
    drop(fs::remove_dir_all(failure.kept));
    Some(failure.ended.as_deref().map_or_else(|| first_line(&*failure.panic), short))
}

/// What is wrong in a scenario, if anything is.
fn seen_in(scenario: Scenario, wrap: &[String]) -> Option<String> {
    let ended = thread::scope(|scope| scope.spawn(|| scenario(wrap)).join());
    ended.err().map(|panic| first_line(&*panic))
}

/// Without a bug nothing is wrong; else whatever is seen with one proves nothing.
fn assert_sound(program: &str, how: &str, look: impl Fn(u64, &[String]) -> Option<String>) {
    let wrap = [program, "beachd"].map(str::to_owned);
    for seed in 1.. {
        let Some(seen) = look(seed, &wrap) else { return };
        assert!(is_stall(&seen) && seed < STALLED, "without a bug, under {how}: {seen}");
    }
}

fn is_stall(seen: &str) -> bool {
    STALLS.iter().any(|words| seen.contains(words))
}

/// What is said when something takes too long. A busy machine does that, too, so it proves nothing.
const STALLS: [&str; 5] = [
    "does not happen",
    "no leader is elected",
    "is not given up",
    "is not ready (replaying the log",
    "leadership transfer timed out",
];

/// How many nodes, and which faults, a bug needs to do harm.
fn provoke(bug: Bug) -> (u64, Vec<Fault>) {
    let killed = |some: &[u64]| Fault::Killed(some.iter().copied().map(Who::Node).collect());
    let leader_dies = || Fault::Killed(vec![Who::Leader]);
    let unheard = Fault::Both(Break::Unanswered(Who::Leader), Box::new(leader_dies()));
    let leader_apart = || Break::Apart(vec![Who::Leader]);
    match bug {
        Bug::EvenQuorum => {
            let halves = |with: u64| Break::Apart(vec![Who::Node(1), Who::Node(with)]);
            (4, [2, 3, 4].map(|with| Fault::Network(halves(with))).to_vec())
        }
        Bug::ReadUnconfirmed | Bug::FollowerReadsAlone => (3, vec![Fault::LeadsOnAlone(1)]),
        Bug::OrphanTakesAnyEntry => {
            (3, vec![Fault::LeadsOnAlone(1), Fault::Network(leader_apart())])
        }
        Bug::SessionsNotInstalled => {
            (3, vec![Fault::FellBehind(Who::Node(1)), Fault::LeadMoved(1), unheard])
        }
        Bug::ExpiredSaysNotApplied => {
            (3, vec![Fault::Paused(vec![Who::Node(2), Who::Node(3)]), Fault::LeadsOnAlone(1)])
        }
        // Tables, and what is read from them after a restart.
        _ => (3, vec![killed(&[1, 2, 3]), Fault::FellBehind(Who::Node(1)), leader_dies()]),
    }
}

/// Why no client can see a bug, whatever happens.
fn unseen(bug: Bug) -> Option<&'static str> {
    Some(match bug {
        Bug::SegmentDirNotSynced | Bug::TableDirNotSynced | Bug::CheckpointDirNotSynced => {
            "ext4 makes a name durable with the next commit of its journal, whose ever that is"
        }
        Bug::TableNotSynced => {
            "a table is being written back when it is named, and the commit of ext4's journal waits for that"
        }
        Bug::ArchiveSkipsPiece | Bug::ArchivesUncommitted => "these rounds have no archiver",
        Bug::CutLogOpens => "these rounds cut no log short",
        Bug::LeaseAfterTransfer | Bug::FailoverIgnoresLease => "these rounds do not read by lease",
        Bug::PutResetsVersion => "these clients compare no versions",
        Bug::SmallDeleteCostsHistory => "it costs history, which these clients do not read",
        Bug::WrongBeforeApplied
        | Bug::UserOfPreviousCall
        | Bug::StaleReadsLookNew
        | Bug::NewMemberServesEarly => {
            "these clients do not log in, and do not use the age of stale reads"
        }
        Bug::HorizonIsFloor
        | Bug::SequenceNumberSplit
        | Bug::FloorNotInstalled
        | Bug::ChangesLostAfterJob
        | Bug::ProgressOvertakesChange => "these clients neither watch nor read the past",
        Bug::ReadCutsBatch => "these clients read only at the end of a batch",
        Bug::RowTakesRevision | Bug::HistoryBeginsLate => {
            "these clients do not count revisions, and watch only from the present"
        }
        Bug::RenewalAckedEarly
        | Bug::LeaseEndsByOwnClock
        | Bug::LeaseEndDeletesMovedKey
        | Bug::FullLeaderRefusesRenewals => "the clients of these rounds hold no leases",
        Bug::SharedRangeDeleteLost => "these clients delete too few keys for a range delete",
        Bug::HalfATxn | Bug::NestedPutTwice => {
            "these clients send no transaction that must be refused"
        }
        _ if beach_sim::regions::BUGS.contains(&bug) => "these rounds do not split",
        _ if beach_sim::lifecycle::BUGS.contains(&bug) => {
            "these rounds have no operator, no crowd of misbehaving clients, and no program with the library"
        }
        Bug::HeaderHasLastRevision
        | Bug::LockSkipsQueue
        | Bug::EtcdReadCutsBatch
        | Bug::AbsentKeyHasEvent => "the clients of these rounds do not use etcd's API",
        Bug::ProposalOfOldTerm => {
            "no fault delays a message until its receiver has won another election"
        }
        Bug::TruncateAlways => {
            "a leader sends entries again only after a loss, and no fault duplicates a message"
        }
        Bug::KeepsLogForNobody => "it costs space, and changes no answer",
        Bug::NeedsRoomForGarbage => "other files fill the disks of these rounds, not the history",
        Bug::IndexServesLaterReads | Bug::ProposalOvertakes => {
            "it needs a long round trip, and no fault of these rounds delays messages"
        }
        Bug::BufferKeepsOldVersion => "the plain writes of these clients keep that cache empty",
        Bug::SlowDisksDepose | Bug::SickNodeKeepsClients | Bug::LeaderIgnoresLinks => {
            "it delays writes, and changes no answer"
        }
        _ => return None,
    })
}

/// What a panic says first.
fn first_line(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("a panic");
    // A failed comparison has its values in the second line.
    let lines: Vec<&str> = text.lines().take(2).map(str::trim).collect();
    short(&lines.join(" "))
}

/// For a row of the table.
fn short(text: &str) -> String {
    text.replace('|', "/").chars().take(300).collect()
}
