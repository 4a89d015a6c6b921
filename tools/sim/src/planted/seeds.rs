//! Selects the seeds of a hunt.
//!
//! Some bugs need a rare combination of settings and faults. A seed's world is known before it
//! runs, so the hunt skips seeds that lack the combination.
//!
//! Invariant: a swarm with the same `--begin` and `--minutes` would make the same run.

use crate::faults::{Fault, TimedFault, plan_of};
use crate::lifecycle::{Crowd, Encounter, Task};
use crate::shape::{Begin, RunOptions, shape_of};
use crate::swarm::{begin_of, nodes_of};
use crate::world::{World, small_disks};
use crate::{lifecycle, regions};
use beachdb_base::planted::Bug;

/// The run of `seed`, unless it is unlikely to show `bug`.
pub(super) fn run_for(bug: Bug, seed: u64, minutes: f64) -> Option<RunOptions> {
    let nodes = nodes_of(seed);

    // Short runs find a bug sooner if it needs a split, a start, selected faults, or the ending.
    let (begin, divisor) = match bug {
        _ if regions::BUGS.contains(&bug) => (Begin::Regions, 15.0),
        _ if lifecycle::BUGS.contains(&bug) => (Begin::Operator, 4.0),
        Bug::BeginByRecovered => (Begin::Recovers, 1.0),
        Bug::FormsBesideOthers => (Begin::Forms, 5.0),
        Bug::LeaderIgnoresLinks
        | Bug::KeepsLogForNobody
        | Bug::NeedsRoomForGarbage
        | Bug::SickNodeKeepsClients
        | Bug::SlowDisksDepose => (begin_of(seed, nodes), 20.0),
        Bug::ArchiveSkipsPiece
        | Bug::ArchivesUncommitted
        | Bug::ChangeSurvivesTruncation
        | Bug::CutLogOpens
        | Bug::DamageIsCut
        | Bug::LeaseAfterTransfer
        | Bug::FailoverIgnoresLease
        | Bug::FullLeaderRefusesRenewals
        | Bug::InstallNotSynced
        | Bug::LeadsWithHungDisk
        | Bug::ProposalOfOldTerm
        | Bug::ReadBeforeOwnCommit
        | Bug::ReleaseAboveFlushed
        | Bug::UserOfPreviousCall
        | Bug::WrongBeforeApplied
        | Bug::LongerLogWins => (Begin::Given, 3.0),
        _ => (begin_of(seed, nodes), 1.0),
    };

    let run = RunOptions { seed, nodes, minutes: minutes / divisor, begin };
    is_promising(bug, &run).then_some(run)
}

fn is_promising(bug: Bug, run: &RunOptions) -> bool {
    let (shape, plan) = (shape_of(run), plan_of(run));
    let count = |is_wanted: &dyn Fn(&Fault) -> bool| {
        plan.iter().filter(|TimedFault { fault, .. }| is_wanted(fault)).count()
    };
    let election_ms = 2 * shape.election_timeout_ns / 1_000_000;

    let deployment = || World::new(run, Vec::new(), false, None).deployment;
    let drops_log = shape.log_tail_entries <= 10 && shape.memtable_bytes <= 32 << 10;
    let power_losses = count(&|it| {
        matches!(it, Fault::Crash { power: true, .. } | Fault::CrashAtIo { power: true, .. })
    });
    let has = |task: Task| count(&|it| *it == Fault::Task(task)) >= 1;
    let meets = |crowd: Crowd| has(Task::Meet(crowd));

    let is_suited = match bug {
        Bug::ArchiveSkipsPiece | Bug::ArchivesUncommitted => {
            World::new(run, Vec::new(), false, None).rules().archive.is_some()
        }
        Bug::BeginByRecovered => true,
        Bug::BufferKeepsOldVersion => {
            return shape.history_ns.is_some() && shape.change_buffer_bytes > 512 && run.nodes <= 3;
        }
        Bug::ChangeSurvivesTruncation => leaves_under_cut_off_leader(&plan, election_ms),
        Bug::ConnectionsAreUnbounded | Bug::SilentClientsStay => return meets(Crowd::Silent),
        Bug::CutLogOpens => count(&|it| matches!(it, Fault::CutLog { .. })) >= 1,
        Bug::DamageIsCut => count(&|it| matches!(it, Fault::BitRot { kind: 0, .. })) >= 2,
        // The founder loses its disk before the first election.
        Bug::FormsBesideOthers => plan.iter().any(|it| {
            matches!(it.fault, Fault::Wipe { slot: 0, .. })
                && (300..election_ms).contains(&it.at_ms)
        }),
        Bug::FailoverIgnoresLease => {
            shape.lease && count(&|it| matches!(it, Fault::Firewall { .. })) >= 6
        }
        Bug::FullReadEmptiesSocket => {
            return meets(Crowd::Pipelining) && deployment().has_batches && !deployment().uses_tls;
        }
        // A single node cannot transfer its leadership. Its reserve file counts as free space, and
        // has three quarters of the reserve.
        Bug::FullLeaderRefusesRenewals => {
            let suited_bytes = shape.reserve_bytes() / 8..shape.reserve_bytes() / 4;
            let fills = count(&|it| {
                matches!(it, Fault::DiskFull { spare_bytes, ms, .. }
                    if suited_bytes.contains(spare_bytes) && *ms >= 3_000)
            });
            return fills >= 1 && run.nodes == 1;
        }
        Bug::InstallNotSynced => {
            drops_log && count(&|it| matches!(it, Fault::Wipe { .. })) >= 1 && power_losses >= 5
        }
        Bug::LeadsWithHungDisk => {
            count(&|it| matches!(it, Fault::HungLeader { ms } if *ms >= 2 * election_ms)) >= 1
        }
        Bug::ProposalOfOldTerm | Bug::ReadBeforeOwnCommit => {
            count(&|it| matches!(it, Fault::Transfer { .. } | Fault::Crash { .. })) >= 10
        }
        Bug::QuietWatchStays | Bug::RefusedWriteKeepsSeat | Bug::ScanFollowsRedirect => {
            return lifecycle::checks_tasks(run.seed);
        }
        Bug::RecoveryKeepsNumbers => return has(Task::Recover) && run.nodes > 1,
        Bug::ReleaseAboveFlushed => drops_log && power_losses >= 4,
        Bug::RemovedReplicaRecreated => return run.nodes > 1,
        Bug::UserOfPreviousCall => shape.history_ns.is_some() && deployment().uses_tls,
        Bug::WrongBeforeApplied => count(&|it| *it == Fault::NewUser) >= 4,
        Bug::JoinsAnyCluster => return has(Task::Reuse(Encounter::PlannedMember)),
        Bug::KeepsLogForNobody => shape.log_tail_entries == 0,
        Bug::LeaseAfterTransfer => {
            shape.lease && count(&|it| matches!(it, Fault::Transfer { .. })) >= 4
        }
        Bug::LongerLogWins => returns_after_brief_successor(&plan, election_ms),
        Bug::NeedsRoomForGarbage => return small_disks::is_suited(&shape),
        Bug::OneNoticeRemoves => return has(Task::GrowImage) && run.nodes >= 4,
        Bug::SnapshotDuringSplit => shape.log_tail_entries <= 4 && shape.memtable_bytes <= 8 << 10,
        _ => return true,
    };
    is_suited && run.nodes == 3
}

/// Whether a deposed leader returns while its successor is cut off. The successor must have led so
/// briefly that the deposed leader has the longer log.
fn returns_after_brief_successor(plan: &[TimedFault], election_ms: u64) -> bool {
    plan.windows(2).any(|pair| {
        let (Fault::CutOff { ms: first_ms, heard: false }, Fault::CutOff { ms: second_ms, .. }) =
            (&pair[0].fault, &pair[1].fault)
        else {
            return false;
        };
        let gap_ms = pair[1].at_ms - pair[0].at_ms;
        (election_ms * 3 / 4..election_ms).contains(&gap_ms)
            && gap_ms < *first_ms
            && first_ms + 2 * election_ms < gap_ms + second_ms
    })
}

/// Whether a leader may append a removal that its successor never receives.
fn leaves_under_cut_off_leader(plan: &[TimedFault], election_ms: u64) -> bool {
    plan.windows(2).any(|pair| {
        matches!(pair[0].fault, Fault::CutOff { ms, .. } if ms >= election_ms)
            && matches!(pair[1].fault, Fault::Leave { .. })
            && pair[1].at_ms - pair[0].at_ms < election_ms / 4
    })
}
