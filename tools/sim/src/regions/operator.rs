//! [`Operator`]: splits regions, and brings each one to the nodes that it should be on.
//!
//! It sees the nodes directly, and acts only through requests. Each look sends the next missing
//! step of each region, and forgets the reply.

use super::site::{Ask, DEADLINE_MS, Place, Site};
use super::{KEYS, key};
use crate::hooks::Node;
use crate::world::must_rejoin;
use beachdb_base::{MemberRole, Membership, NodeId, RegionId};
use beachdb_node::Origin;
use beachdb_proto::{AdminRequest, Response};
use std::collections::{BTreeMap, BTreeSet};

const CONN: u64 = 100;
const LOOK_MS: u64 = 15;
const MOST_SPLITS: u64 = 4;
/// The limit of repeated splits in a run. Each one uses up a region number.
const MOST_RETRIES: u64 = 8;

/// The simulated operator, who splits, moves, and repairs regions.
pub struct Operator {
    /// When the next splits begin, the last one first.
    split_at_ms: Vec<u64>,
    /// When the last split began, and how many regions there were.
    last_split: Option<(u64, usize)>,
    retries: u64,
    /// The requests for a region number, with their deadlines.
    reserving: Vec<(Origin, u64)>,
    /// The nodes that each region should be on.
    goals: BTreeMap<RegionId, BTreeSet<NodeId>>,
    /// The replica that the operator drops despite its goal, and when its node gets a new one.
    suspended: Option<(Place, u64)>,
    /// Until then a request to remove a member may be on its way.
    removes_until_ms: u64,
    /// No further split or move begins.
    pub is_stopping: bool,
    /// The last look found nothing to do.
    pub is_content: bool,
}

impl Operator {
    pub fn new(site: &mut Site, duration_ms: u64) -> Self {
        let mut split_at_ms: Vec<u64> = (0..=site.random.below(MOST_SPLITS))
            .map(|_| 300 + site.random.below(duration_ms * 2 / 3 + 1))
            .collect();
        split_at_ms.sort_unstable_by(|a, b| b.cmp(a));
        Self {
            split_at_ms,
            last_split: None,
            retries: 0,
            reserving: Vec::new(),
            goals: BTreeMap::new(),
            suspended: None,
            removes_until_ms: 0,
            is_stopping: false,
            is_content: false,
        }
    }

    /// Returns the parent and the child of the split that it has just asked for.
    pub fn step(&mut self, site: &mut Site) -> Option<(RegionId, RegionId)> {
        if site.now_ms.is_multiple_of(LOOK_MS) {
            self.suspended.take_if(|(_, until_ms)| *until_ms <= site.now_ms);
            let regions: Vec<RegionId> = site.regions();
            let steps: Vec<_> =
                regions.iter().map(|region| self.next_step(site, *region, &regions)).collect();
            self.is_content =
                self.suspended.is_none() && steps.iter().all(|step| matches!(step, Ok(None)));
            for (at, ask) in steps.into_iter().flatten().flatten() {
                site.ask(CONN, at, &ask, false);
            }
            self.plan(site, &regions);
        }
        let (origin, deadline_ms) = self.reserving.pop()?;
        match site.take_reply(origin) {
            Some(Response::Written { last_seq, .. }) if !self.is_stopping => {
                let child = RegionId(last_seq.0);
                return self.split(site, child).map(|parent| (parent, child));
            }
            None if site.now_ms < deadline_ms => self.reserving.insert(0, (origin, deadline_ms)),
            _ => {}
        }
        None
    }

    /// Begins the splits that are due, and now and then a move.
    fn plan(&mut self, site: &mut Site, regions: &[RegionId]) {
        let Some(leader) =
            leader_place(site, RegionId::FIRST).filter(|_| !self.is_stopping && self.is_content)
        else {
            return;
        };

        // A split is often refused, for example while a member catches up. It is then repeated.
        let has_failed = self.last_split.is_some_and(|(began_ms, count)| {
            began_ms + DEADLINE_MS <= site.now_ms && count == regions.len()
        });
        let is_retry = has_failed && self.retries < MOST_RETRIES;
        if is_retry || self.split_at_ms.pop_if(|at| *at <= site.now_ms).is_some() {
            self.retries += u64::from(is_retry);
            self.last_split = Some((site.now_ms, regions.len()));
            // Sometimes two splits at once.
            for _ in 0..1 + u64::from(site.random.chance(1, 6)) {
                self.reserving.push((
                    site.ask(CONN, leader, &Ask::Reserve, false),
                    site.now_ms + DEADLINE_MS,
                ));
            }
        } else if regions.len() > 1 && site.random.chance(1, 8) {
            let Some(region) = site.pick(regions) else { return };
            let (from, to) = (site.any_node(), site.any_node());
            let can_host =
                Self::anchor(site, to, regions).is_some() || site.replica((to, region)).is_some();
            // A node without any region could not be reached again.
            let keeps_one = self.goals.values().filter(|nodes| nodes.contains(&from)).count() > 1;
            let goal = self.goals.entry(region).or_default();
            if can_host && keeps_one && goal.contains(&from) && goal.insert(to) {
                goal.remove(&from);
                site.note("a move begins");
            }
        }
    }

    fn split(&mut self, site: &mut Site, child: RegionId) -> Option<RegionId> {
        let key = key(1 + site.random.below(KEYS - 1));
        let parent = site.rules().models.map().owner(&key)?.id;
        let leader = leader_place(site, parent)?;
        site.ask(CONN, leader, &Ask::Split { key, child }, false);
        let other = site.any_node();
        let has_peers = site.voters > 1;
        let rival = match site.random.below(10) {
            0 => Some(Ask::Admin(AdminRequest::Transfer(None))),
            1 => Some(Ask::Checkpoint(format!("checkpoint-{child}"))),
            2 if has_peers && other != leader.0 && self.is_content => {
                self.removes_until_ms = self.removes_until_ms.max(site.now_ms + DEADLINE_MS);
                Some(Ask::Admin(AdminRequest::Remove(other)))
            }
            _ => None,
        };
        if let Some(rival) = rival {
            site.note("another command begins with a split");
            // It has its own connection, so it may overtake the split.
            site.ask(CONN + 1, leader, &rival, false);
        }
        Some(parent)
    }

    /// A working member on a node, which can be asked to host another region.
    fn anchor(site: &Site, node: NodeId, regions: &[RegionId]) -> Option<Place> {
        let works = |at: &Place| {
            site.replica(*at).is_some_and(|replica| {
                replica.is_ready() && replica.raft().membership().is_voter(replica.replica())
            })
        };
        regions.iter().map(|region| (node, *region)).find(works)
    }

    /// The next request that a region needs. An error: it has to wait.
    fn next_step(
        &mut self,
        site: &Site,
        region: RegionId,
        regions: &[RegionId],
    ) -> Result<Option<(Place, Ask)>, ()> {
        let leader = site.leader(region).ok_or(())?;
        let (at, members, status) =
            ((leader.replica().node, region), leader.raft().membership(), leader.raft().status());
        if !leader.is_ready() || status.membership_index > leader.applied() {
            return Err(());
        }
        let mut goal = self
            .goals
            .entry(region)
            .or_insert_with(|| members.members().map(|member| member.replica.node).collect())
            .clone();
        // A region never loses its last member.
        if goal.len() > 1 {
            goal.retain(|node| !self.is_suspended((*node, region)));
        }

        for node in goal.iter().copied() {
            let running = site.replica((node, region)).map(Node::replica);
            let command = match (running, members.member(node)) {
                (None, _) => {
                    return Ok(Some((
                        Self::anchor(site, node, regions).ok_or(())?,
                        Ask::Host(region),
                    )));
                }
                (Some(replica), None) => {
                    let running = site.replica((node, region)).ok_or(())?;
                    // While faults go on, the next leader may still accept it.
                    if self.is_stopping && must_rejoin(running, leader) {
                        return Ok(Some(((node, region), Ask::Drop(replica.incarnation))));
                    }
                    return Ok(Some((at, Ask::Add(node, running.config().peer_address.clone()))));
                }
                (Some(replica), Some(old)) if old.replica != replica => AdminRequest::Remove(node),
                (Some(_), Some(learner)) if learner.role == MemberRole::Learner => {
                    AdminRequest::Promote(node)
                }
                (Some(_), Some(_)) => continue,
            };
            return Ok(Some((at, Ask::Admin(command))));
        }
        if let Some(old) =
            members.members().map(|member| member.replica.node).find(|node| !goal.contains(node))
        {
            let command = if old == at.0 {
                AdminRequest::Transfer(goal.first().copied())
            } else {
                AdminRequest::Remove(old)
            };
            return Ok(Some((at, Ask::Admin(command))));
        }
        Ok(Self::drop_stray(site, region, members).or_else(|| Self::announce(site, at, regions)))
    }

    fn drop_stray(site: &Site, region: RegionId, members: &Membership) -> Option<(Place, Ask)> {
        let strays = site.replicas_of(region).filter(|replica| replica.region().is_some());
        let stray = strays.map(Node::replica).find(|id| members.member(id.node).is_none())?;
        Some(((stray.node, region), Ask::Drop(stray.incarnation)))
    }

    /// Has one region store the record of this one, if a replica there knows other addresses.
    fn announce(site: &Site, at: Place, regions: &[RegionId]) -> Option<(Place, Ask)> {
        let own = site.replica(at)?.region()?;
        let is_outdated = |other: &&RegionId| {
            let mut maps = site
                .replicas_of(**other)
                .filter(|replica| replica.is_ready())
                .map(Node::region_map);
            maps.any(|map| map.get(own.id).is_none_or(|known| known.addresses != own.addresses))
        };
        let receiver = regions.iter().filter(|other| **other != own.id).find(is_outdated)?;
        Some((leader_place(site, *receiver)?, Ask::Locate(own.to_bytes())))
    }

    /// Begins to remove and drop a replica. Its node gets no new one before `until_ms`. Returns
    /// false if the operator refuses.
    pub fn suspend(&mut self, (node, region): Place, until_ms: u64) -> bool {
        // A node without any region could not be reached again.
        let keeps_one = self.goals.iter().any(|(id, goal)| *id != region && goal.contains(&node));
        if self.suspended.is_some() || !keeps_one {
            return false;
        }
        self.suspended = Some(((node, region), until_ms));
        self.removes_until_ms = until_ms + DEADLINE_MS;
        self.is_content = false;
        true
    }

    pub fn is_suspended(&self, at: Place) -> bool {
        self.suspended.is_some_and(|(suspended, _)| suspended == at)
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

fn leader_place(site: &Site, region: RegionId) -> Option<Place> {
    site.leader(region).map(|leader| (leader.replica().node, region))
}
