//! [`Operator`]: splits regions, and brings each one to the nodes that it should be on.
//!
//! It sees the nodes directly, and acts only through requests. Each look sends the next missing
//! step of each region, and forgets the reply.

use super::machine::member;
use super::world::{Ask, DEADLINE_MS, Place, World};
use super::{KEYS, key};
use beachdb_base::{MemberRole, Membership, NodeId, RegionId};
use beachdb_node::{Admin, Origin};
use beachdb_proto::Response;
use std::collections::{BTreeMap, BTreeSet};

const CONN: u64 = 100;
const LOOK_MS: u64 = 15;
const MOST_SPLITS: u64 = 4;

/// The simulated operator, who splits, moves, and repairs regions.
pub struct Operator {
    /// When the next splits begin, the last one first.
    split_at_ms: Vec<u64>,
    /// The requests for a region number, with their deadlines.
    reserving: Vec<(Origin, u64)>,
    /// The nodes that each region should be on.
    goals: BTreeMap<RegionId, BTreeSet<NodeId>>,
    /// Until then a request to remove a member may be on its way.
    removes_until_ms: u64,
    /// No further split or move begins.
    pub is_stopping: bool,
    /// The last look found nothing to do.
    pub is_content: bool,
}

impl Operator {
    pub fn new(world: &mut World, duration_ms: u64) -> Self {
        let mut split_at_ms: Vec<u64> = (0..=world.random.below(MOST_SPLITS))
            .map(|_| 300 + world.random.below(duration_ms * 2 / 3 + 1))
            .collect();
        split_at_ms.sort_unstable_by(|a, b| b.cmp(a));
        Self {
            split_at_ms,
            reserving: Vec::new(),
            goals: BTreeMap::new(),
            removes_until_ms: 0,
            is_stopping: false,
            is_content: false,
        }
    }

    /// Returns the region that it has just asked to split.
    pub fn step(&mut self, world: &mut World) -> Option<RegionId> {
        if world.now_ms.is_multiple_of(LOOK_MS) {
            let regions: Vec<RegionId> = world.judge.map().iter().map(|region| region.id).collect();
            let steps: Vec<_> =
                regions.iter().map(|region| self.next_step(world, *region, &regions)).collect();
            self.is_content = steps.iter().all(|step| matches!(step, Ok(None)));
            for (at, ask) in steps.into_iter().flatten().flatten() {
                world.ask(CONN, at, ask, false);
            }
            self.plan(world, &regions);
        }
        let (origin, deadline_ms) = self.reserving.pop()?;
        match world.take_reply(origin) {
            Some(Response::Written { last_seq, .. }) if !self.is_stopping => {
                return self.split(world, RegionId(last_seq.0));
            }
            None if world.now_ms < deadline_ms => self.reserving.insert(0, (origin, deadline_ms)),
            _ => {}
        }
        None
    }

    /// Begins the splits that are due, and now and then a move.
    fn plan(&mut self, world: &mut World, regions: &[RegionId]) {
        let Some(leader) =
            leader_place(world, RegionId::FIRST).filter(|_| !self.is_stopping && self.is_content)
        else {
            return;
        };
        if self.split_at_ms.pop_if(|at| *at <= world.now_ms).is_some() {
            // Sometimes two splits at once.
            for _ in 0..1 + u64::from(world.random.chance(1, 6)) {
                self.reserving.push((
                    world.ask(CONN, leader, Ask::Reserve, false),
                    world.now_ms + DEADLINE_MS,
                ));
            }
        } else if regions.len() > 1 && world.random.chance(1, 8) {
            let nodes: Vec<NodeId> = world.machines.iter().map(|machine| machine.id).collect();
            let (Some(region), Some(from), Some(to)) =
                (world.pick(regions), world.pick(&nodes), world.pick(&nodes))
            else {
                return;
            };
            let can_host =
                Self::anchor(world, to, regions).is_some() || world.replica((to, region)).is_some();
            // A node without any region could not be reached again.
            let keeps_one = self.goals.values().filter(|nodes| nodes.contains(&from)).count() > 1;
            let goal = self.goals.entry(region).or_default();
            if can_host && keeps_one && goal.contains(&from) && goal.insert(to) {
                goal.remove(&from);
                world.note("a move begins");
            }
        }
    }

    fn split(&mut self, world: &mut World, child: RegionId) -> Option<RegionId> {
        let key = key(1 + world.random.below(KEYS - 1));
        let parent = world.judge.map().owner(&key)?.id;
        let leader = leader_place(world, parent)?;
        world.ask(CONN, leader, Ask::Split { key, child }, false);
        let other = NodeId(1 + world.random.below(world.machines.len() as u64));
        let rival = match world.random.below(10) {
            0 => Some(Ask::Admin(Admin::Transfer(None))),
            1 => Some(Ask::Checkpoint(format!("checkpoint-{child}"))),
            2 if world.first_members.voter_count() > 1 && other != leader.0 && self.is_content => {
                self.removes_until_ms = world.now_ms + DEADLINE_MS;
                Some(Ask::Admin(Admin::Remove(other)))
            }
            _ => None,
        };
        if let Some(rival) = rival {
            world.note("another command begins with a split");
            world.ask(CONN, leader, rival, false);
        }
        Some(parent)
    }

    /// A working member on a node, which can be asked to host another region.
    fn anchor(world: &World, node: NodeId, regions: &[RegionId]) -> Option<Place> {
        let works = |at: &Place| {
            world.replica(*at).is_some_and(|replica| {
                replica.node().is_ready()
                    && replica.node().raft().membership().is_voter(replica.node().replica())
            })
        };
        regions.iter().map(|region| (node, *region)).find(works)
    }

    /// The next request that a region needs. An error: it has to wait.
    fn next_step(
        &mut self,
        world: &World,
        region: RegionId,
        regions: &[RegionId],
    ) -> Result<Option<(Place, Ask)>, ()> {
        let leader = world.leader(region).ok_or(())?;
        let (at, members, status) =
            ((leader.replica().node, region), leader.raft().membership(), leader.raft().status());
        if !leader.is_ready() || status.membership_index > leader.applied() {
            return Err(());
        }
        let goal = self
            .goals
            .entry(region)
            .or_insert_with(|| members.members().map(|member| member.replica.node).collect());
        for node in goal.iter().copied() {
            let running = world.replica((node, region)).map(|replica| replica.node().replica());
            let command = match (running, members.member(node)) {
                (None, _) => {
                    return Ok(Some((
                        Self::anchor(world, node, regions).ok_or(())?,
                        Ask::Host(region),
                    )));
                }
                (Some(replica), None) => {
                    Admin::AddLearner(member(replica, region, MemberRole::Learner))
                }
                (Some(replica), Some(old)) if old.replica != replica => Admin::Remove(node),
                (Some(_), Some(learner)) if learner.role == MemberRole::Learner => {
                    Admin::Promote(node)
                }
                (Some(_), Some(_)) => continue,
            };
            return Ok(Some((at, Ask::Admin(command))));
        }
        if let Some(old) =
            members.members().map(|member| member.replica.node).find(|node| !goal.contains(node))
        {
            let command = if old == at.0 {
                Admin::Transfer(goal.first().copied())
            } else {
                Admin::Remove(old)
            };
            return Ok(Some((at, Ask::Admin(command))));
        }
        Ok(Self::drop_stray(world, region, members).or_else(|| Self::announce(world, at, regions)))
    }

    fn drop_stray(world: &World, region: RegionId, members: &Membership) -> Option<(Place, Ask)> {
        let strays = world.replicas_of(region).filter(|replica| replica.node().region().is_some());
        let stray = strays
            .map(|replica| replica.node().replica())
            .find(|id| members.member(id.node).is_none())?;
        Some(((stray.node, region), Ask::Drop(stray.incarnation)))
    }

    /// Has one region store the record of this one, if a replica there knows other addresses.
    fn announce(world: &World, at: Place, regions: &[RegionId]) -> Option<(Place, Ask)> {
        let own = world.replica(at)?.node().region()?;
        let is_outdated = |other: &&RegionId| {
            let mut maps = world
                .replicas_of(**other)
                .filter(|replica| replica.node().is_ready())
                .map(|replica| replica.node().region_map());
            maps.any(|map| map.get(own.id).is_none_or(|known| known.addresses != own.addresses))
        };
        let receiver = regions.iter().filter(|other| **other != own.id).find(is_outdated)?;
        Some((leader_place(world, *receiver)?, Ask::Locate(own.to_bytes())))
    }

    /// Whether a node may lose its disk now: every region keeps a majority, and region 1 takes the
    /// node back. No other node may then, until the operator has repaired this one.
    pub fn allow_wipe(&mut self, node: NodeId, now_ms: u64) -> bool {
        let is_in_first = self.goals.get(&RegionId::FIRST).is_some_and(|goal| goal.contains(&node));
        is_in_first
            && self.removes_until_ms <= now_ms
            && self.goals.values().all(|goal| goal.len() == 3)
            && std::mem::take(&mut self.is_content)
    }
}

fn leader_place(world: &World, region: RegionId) -> Option<Place> {
    world.leader(region).map(|leader| (leader.replica().node, region))
}
