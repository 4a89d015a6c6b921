//! [`Rules`]: passes each step to the [`Judge`] of its Raft group, in every kind of run. Some rules
//! concern several groups: those of [formation](Formation), of restores, and of regions.

use super::archiver::{ArchiveSite, ArchiverClient, is_archived};
use super::formation::Formation;
use super::history::History;
use super::judge::Judge;
use super::{etcd, holders, overwriter, pipelines, users, watchers};
use crate::hooks::{Clients, LoopId, Marks, Node, Setup, Step, StopKind, Verdict, Violation};
use crate::lifecycle::LifecycleRules;
use crate::regions::RegionRules;
use crate::shape::Begin;
use crate::world::Machine;
use beachdb_base::{ClusterUid, Nanos, ReplicaId};
use beachdb_env::sim::CrashKind;
use beachdb_node::Origin;
use beachdb_proto::Command;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

/// The group of a run with one cluster.
const ONLY_GROUP: u64 = 0;

/// All rules of a run.
pub struct Rules {
    setup: Setup,
    /// The history of the only group.
    history: Rc<RefCell<History>>,
    judges: BTreeMap<u64, Judge>,
    /// The group of each running loop, by its life.
    groups: BTreeMap<u64, u64>,
    pub formation: Formation,
    pub lifecycle: LifecycleRules,
    pub regions: RegionRules,
    /// The machine of the archiver, if the run has one.
    pub archive: Option<Rc<ArchiveSite>>,
}

impl Rules {
    pub fn new(setup: Setup) -> Self {
        let history = Rc::new(RefCell::new(History::new(setup.max_sessions)));
        Self {
            judges: BTreeMap::from([(ONLY_GROUP, Judge::new(&setup, Rc::clone(&history)))]),
            history,
            groups: BTreeMap::new(),
            formation: Formation::new(setup.nodes),
            lifecycle: LifecycleRules::new(setup.max_sessions),
            regions: RegionRules::default(),
            archive: is_archived(&setup).then(|| Rc::new(ArchiveSite::new(&setup))),
            setup,
        }
    }

    #[cfg(test)]
    pub const fn setup(&self) -> &Setup {
        &self.setup
    }

    /// The clients of a run with one cluster.
    pub fn clients(&self) -> Box<dyn Clients> {
        let (setup, history) = (&self.setup, || Rc::clone(&self.history));
        let mut clients = vec![
            Box::new(users::Users::new(setup, history())) as Box<dyn Clients>,
            Box::new(holders::Holders::new(setup, history())),
            Box::new(pipelines::Pipelines::new(setup, history())),
            Box::new(overwriter::Overwriter::new(setup, history())),
            Box::new(etcd::EtcdClients::new(setup, history())),
            Box::new(etcd::Tenants::new(setup, history())),
            Box::new(watchers::Watchers::new(setup, history())),
        ];
        if let Some(site) = &self.archive {
            clients.push(Box::new(ArchiverClient::new(setup, Rc::clone(site), history())));
        }
        Box::new(clients)
    }

    /// The history of a run with one cluster.
    pub fn history(&self) -> Rc<RefCell<History>> {
        Rc::clone(&self.history)
    }

    /// The judge of a run with one cluster.
    pub fn only_judge(&mut self) -> &mut Judge {
        self.judges.get_mut(&ONLY_GROUP).expect("it is never removed")
    }

    /// The judge of a node's group. Among several clusters, a blank node has none.
    fn judge(&mut self, id: LoopId, node: &Node) -> Option<&mut Judge> {
        let (setup, uid) = (&self.setup, node.cluster());
        let group = match setup.begin {
            Begin::Given | Begin::Forms => ONLY_GROUP,
            Begin::Regions => id.region.0,
            _ if uid.is_none() || self.lifecycle.diverged.contains(&id.slot) => return None,
            Begin::Recovers | Begin::Operator => uid.0,
        };
        self.groups.insert(id.life, group);
        Some(self.judges.entry(group).or_insert_with(|| match setup.begin {
            Begin::Operator => Judge::new(setup, self.lifecycle.clusters.get_mut(uid).history()),
            _ => Judge::new(setup, Rc::default()),
        }))
    }

    /// A node has opened its directory, and has not taken a step yet.
    pub fn opened(&mut self, now: Nanos, id: LoopId, node: &Node) -> Verdict {
        match self.setup.begin {
            Begin::Operator => self.lifecycle.opened(id.slot, node),
            Begin::Regions => self.regions.opened(id, node)?,
            _ => self.formation.node_started(id.slot, node)?,
        }
        self.judge(id, node).map_or(Ok(()), |judge| judge.node_started(now, id.slot, node))
    }

    /// A node is about to take a command.
    pub fn received(
        &mut self,
        now: Nanos,
        id: LoopId,
        node: &Node,
        origin: Origin,
        command: &Command<'_>,
    ) {
        if self.setup.begin == Begin::Regions {
            self.regions.received(id, origin, command);
        }
        if let Some(judge) = self.judge(id, node) {
            judge.received(now, (id.life, origin), command);
        }
    }

    /// A node has taken a step. Its messages and replies have not left yet.
    pub fn after_step(&mut self, id: LoopId, step: &Step<'_>) -> Verdict {
        match self.setup.begin {
            Begin::Operator => {}
            Begin::Regions => self.regions.after_step(step)?,
            _ => self.formation.after_step(step)?,
        }
        if let Some(judge) = self.judge(id, step.node) {
            judge.after_step(step)?;
        } else if let Some(judge) = self.judges.get_mut(&step.node.cluster().0) {
            judge.overhear(step);
        }

        // These rules read the model that the judge has just advanced.
        if self.setup.begin == Begin::Operator
            && let Err(Violation { rule, what }) = self.lifecycle.check_step(step)
        {
            let (state, ms) = (step.node.state(), step.at.0 / 1_000_000);
            return Err(Violation::new(rule, format!("{id} ({state:?}) at {ms} ms: {what}")));
        }
        Ok(())
    }

    /// A loop has ended.
    pub fn stopped(&mut self, id: LoopId, why: StopKind) {
        self.formation.node_stopped(id.slot);
        if let Some(group) = self.groups.remove(&id.life) {
            self.judges.get_mut(&group).expect("it has judged").node_stopped(id.slot, why);
        }
    }

    /// A process is about to end. Its nodes and its disk are still unchanged.
    pub fn process_stops(&mut self, slot: usize, machine: &Machine, kind: CrashKind) {
        if self.setup.begin == Begin::Regions {
            self.regions.process_stops(slot, machine, kind);
        }
        machine.loops().for_each(|it| self.stopped(it.id, StopKind::Crash(kind)));
    }

    /// A replica gets an old image of its disk.
    pub fn roll_back(&mut self, cluster: ClusterUid, replica: ReplicaId) {
        self.judges.get_mut(&cluster.0).expect("it has served").forget_promises(replica);
    }

    /// Adds the counts of rare events. A large swarm fails if one of these counts stays 0.
    pub fn add_marks(&self, marks: &mut Marks) {
        let mut judged = Marks::default();
        self.judges.values().for_each(|judge| judge.marks(&mut judged));
        judged.0.retain(|_, count| *count > 0 || self.setup.begin.has_one_history());
        marks.merge(&judged);

        match self.setup.begin {
            Begin::Operator => self.lifecycle.add_marks(marks),
            Begin::Regions => {}
            _ => self.formation.marks(marks),
        }
    }
}
