//! The end of a run with an [archiver](crate::check::archiver): the whole site is lost, and its
//! archive is restored.
//!
//! | Rule | What it checks |
//! |---|---|
//! | `archive-catches-up` | Without faults, the archive gets every committed entry |
//! | `archive-is-unbroken` | After a power loss, it has all reported entries, and no other gaps |
//! | `archive-restores-the-model` | The newest state and random revisions equal the model |

use super::World;
use super::ending::CONVERGENCE_TIMEOUTS;
use crate::check::archiver::{self, ArchiveSite};
use crate::check::content::rows_from;
use crate::hooks::{Node, Verdict, Violation, broken};
use crate::shape::MAX_TOMBSTONES;
use beachdb_archive::chain::{Chain, folders};
use beachdb_base::batch::RESERVED_KEY_END;
use beachdb_base::{ClusterUid, NodeId, SequenceNumber};
use beachdb_env::sim::{CrashKind, SimClock};
use beachdb_env::{Env, Random};
use beachdb_node::testing::Host;
use beachdb_node::{ArchiveSource, NodeConfig, ReplayLimits, RestoreOptions, RestorePlan};
use std::path::Path;

/// The mark of a restore to an earlier revision.
pub const REWOUND: &str = "archive: restored at a random revision";
/// The mark of such a revision inside a batch.
pub const ROUNDED: &str = "archive: revision was inside a batch";

const UNBROKEN: &str = "archive-is-unbroken";
const RESTORES: &str = "archive-restores-the-model";
/// The restores to earlier revisions in each run.
const REWINDS: usize = 3;
/// Clock entries wait for a minute, and a failed base is repeated within another one.
const LONGEST_DELAY_NS: u64 = 130_000_000_000;
const TARGET: &str = "restored";

impl World {
    /// Waits until the archive has the leader's log, and then restores it.
    pub(super) fn check_archive(&mut self) -> Verdict {
        let Some(site) = self.rules().archive.clone() else { return Ok(()) };
        let timeouts =
            CONVERGENCE_TIMEOUTS + LONGEST_DELAY_NS / (2 * self.shape.election_timeout_ns);
        let has_all = |world: &Self| {
            let report = site.report.get();
            world.leader_node().is_some_and(|it| it.applied() <= report.stored.min(report.archived))
        };
        if !self.wait_for(timeouts, has_all)? {
            return broken(
                "archive-catches-up",
                format!("{:?}: {}", site.report.get(), self.describe()),
            );
        }

        let chains = self.verify_archive(&site)?;
        self.restore_archive(&site, None)?;
        for _ in 0..REWINDS {
            let Chain { base, end, .. } = &chains[self.random.below(chains.len() as u64) as usize];
            let first = base.position.revision.0;
            let at = first + self.random.below(end.revision.0 - first + 1);
            self.restore_archive(&site, Some(SequenceNumber(at)))?;
        }
        Ok(())
    }

    /// A machine with the archiver's disk after a power loss.
    fn archive_host(&mut self, site: &ArchiveSite) -> Host {
        let disk = site.disk.fork(self.random.next_u64());
        let mut host = Host::new(SimClock::new(), disk, self.random.next_u64());
        host.crash(CrashKind::PowerLoss);
        host
    }

    fn archive_source<'a>(&self, env: &'a Env) -> Verdict<ArchiveSource<'a>> {
        let folder = folders(&env.disk, Path::new(archiver::DIR)).pop();
        let folder = folder.ok_or_else(|| Violation::new(UNBROKEN, "it has no folder"))?;
        let mut source = ArchiveSource::open(env, folder)
            .map_err(|it| Violation::new(UNBROKEN, it.to_string()))?;
        source.limits =
            ReplayLimits { max_sessions: self.shape.max_sessions, max_tombstones: MAX_TOMBSTONES };
        Ok(source)
    }

    fn verify_archive(&mut self, site: &ArchiveSite) -> Verdict<Vec<Chain>> {
        let env = self.archive_host(site).env();
        let report = self.archive_source(&env)?.verify();
        let report = report.map_err(|error| Violation::new(UNBROKEN, error.to_string()))?;

        // If the base after a gap has failed, the pieces before its successor are of no use.
        let gaps = site.gaps.get();
        let end = report.chains.last().map(|chain| chain.end.index);
        if end < Some(site.promised.get())
            || report.chains.len() > gaps + 1
            || report.faults.len() > gaps
        {
            let spans = Vec::from_iter(report.chains.iter().map(Chain::span));
            let what = format!(
                "it has reported entry {} and {gaps} gaps, but has {spans:?} and {:?}",
                site.promised.get(),
                report.faults
            );
            return broken(UNBROKEN, what);
        }
        Ok(report.chains)
    }

    fn restore_archive(&mut self, site: &ArchiveSite, at: Option<SequenceNumber>) -> Verdict {
        let failed = |why: String| Violation::new(RESTORES, format!("at {at:?}: {why}"));
        let mut host = self.archive_host(site);
        let mut plan = RestorePlan {
            from: archiver::DIR.into(),
            data_dir: TARGET.into(),
            cluster_id: TARGET.into(),
            node_id: NodeId(1),
            incarnation: 1,
            cluster: ClusterUid(1),
            peer_address: String::new(),
            client_address: String::new(),
            range_end: None,
        };
        let (mut options, mut choice, env) = (RestoreOptions::default(), None, host.env());
        options.at = at;
        let restored = self.archive_source(&env)?.restore(&mut plan, &options, &mut choice);
        restored.map_err(|error| failed(error.to_string()))?;

        // What the restore has reported as done is durable.
        host.crash(CrashKind::PowerLoss);
        let mut config = NodeConfig::new(TARGET, TARGET, plan.node_id, plan.incarnation);
        config.max_sessions = self.shape.max_sessions;
        let node = host.start(config).map_err(|error| failed(error.to_string()))?;
        let verdict = match at.zip(choice) {
            Some((at, choice)) => self.compare_rewound(node, at, choice.seq),
            None => self.compare_newest(node),
        };
        verdict.map_err(|violation| failed(violation.to_string()))
    }

    /// The judge compares the keys with the model, and the rows with those of the leader.
    fn compare_newest(&self, node: &Node) -> Verdict {
        let mut rules = self.rules();
        self.leader_node()
            .into_iter()
            .chain([node])
            .try_for_each(|it| rules.only_judge().restored(it))
    }

    fn compare_rewound(
        &mut self,
        node: &Node,
        asked: SequenceNumber,
        used: SequenceNumber,
    ) -> Verdict {
        self.marks.add(REWOUND, 1);
        self.marks.add(ROUNDED, (used != asked).into());
        let history = self.rules().history();
        let model = &history.borrow().model;
        if used != model.whole_before(asked) {
            return broken(RESTORES, format!("it has used revision {used}"));
        }

        let keys = rows_from(node, RESERVED_KEY_END)
            .map_err(|it| Violation::new(RESTORES, it.to_string()))?;
        model.check_scan(RESERVED_KEY_END, None, used, &keys)
    }
}
