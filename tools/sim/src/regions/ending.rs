//! The end of a run: the faults stop, the operator repairs, and a client with the oldest map reads
//! every key.

use super::clients::first_map;
use super::models::number_in;
use super::site::{Ask, DEADLINE_MS, place_of};
use super::{KEYS, Run, Verdict, key};
use crate::hooks::{Node, broken};
use crate::world::Machine;
use beachdb_base::RegionId;
use beachdb_base::region::RegionMap;
use beachdb_client::regions::MAX_MOVES;
use beachdb_proto::{ErrorCode, Response};

const CONN: u64 = 200;
/// How long the cluster has to become whole again.
const HEALING_MS: u64 = 20_000;
/// It must stay whole for this long: a request of the operator may still be on its way.
const QUIET_MS: u64 = DEADLINE_MS + 50;
const LIVENESS: &str = "every key has a leader after the faults";

impl Run {
    pub(super) fn finish(&mut self) -> Verdict {
        (self.faults.is_stopping, self.operator.is_stopping, self.clients.is_stopping) =
            (true, true, true);

        let (until_ms, mut quiet_ms) = (self.site.now_ms + HEALING_MS, 0);
        while quiet_ms < QUIET_MS {
            self.step()?;
            quiet_ms =
                if self.operator.is_content && self.clients.is_idle() { quiet_ms + 1 } else { 0 };
            if self.site.now_ms == until_ms {
                return self.excuse();
            }
        }

        let regions = self.site.regions().len();
        self.site.world.marks.add("regions at the end", regions as u64);
        for it in self.site.world.machines.iter().flat_map(Machine::loops) {
            self.site.rules().models.check_state(it.id.region, it.daemon.node())?;
        }

        let mut values = Vec::new();
        for key in (0..KEYS).map(key) {
            let found = match self.route(
                &mut first_map(),
                &key,
                &Ask::Get { key: key.clone(), is_stale: false },
            )? {
                Response::Value { value, .. } => Some(number_in(&value)),
                _ => None,
            };
            self.clients.check_key(&key, found)?;
            values.extend(found.map(|value| (key, value)));
        }
        let scanned = self.scan()?;
        if scanned == values {
            Ok(())
        } else {
            broken("a scan returns each key once", format!("{scanned:?}, not {values:?}"))
        }
    }

    /// A majority of a child's members may lack it, if each of them has lost its disk or has
    /// skipped the split by a snapshot. The region then needs `beachd recover`, which this
    /// simulation does not run.
    fn excuse(&mut self) -> Verdict {
        let site = &self.site;
        let mut leaderless = site.regions();
        leaderless.retain(|id| site.leader(*id).is_none());
        let lacks_majority = |region: &RegionId| {
            site.replicas_of(*region).all(|replica| {
                let members = replica.raft().membership();
                let running = site
                    .replicas_of(*region)
                    .filter(|other| members.is_voter(other.replica()))
                    .count();
                2 * running <= members.voter_count()
            })
        };
        if leaderless.is_empty()
            || !leaderless.iter().all(|region| *region != RegionId::FIRST && lacks_majority(region))
        {
            let what =
                format!("the operator is not done; regions without a leader: {leaderless:?}");
            return broken(LIVENESS, what);
        }
        self.site.note("the end is not checked: a majority lacks a child");
        Ok(())
    }

    fn scan(&mut self) -> Verdict<Vec<(Vec<u8>, u64)>> {
        let (mut map, mut next, mut entries) = (first_map(), Some(Vec::new()), Vec::new());
        while let Some(start) = next {
            let Response::Scan(page) = self.route(&mut map, &start, &Ask::Scan(start.clone()))?
            else {
                break;
            };
            entries.extend(
                page.entries.iter().map(|entry| (entry.key.to_vec(), number_in(&entry.value))),
            );
            next = page.resume;
        }
        Ok(entries)
    }

    /// Sends a read as a router does.
    fn route(&mut self, map: &mut RegionMap, key: &[u8], ask: &Ask) -> Verdict<Response> {
        for _ in 0..=MAX_MOVES {
            let addresses = map.owner(key).map(|owner| owner.endpoints()).unwrap_or_default();
            match self.ask_any(&addresses, ask)? {
                Response::Error(error) => map.extend(error.owner.as_deref()),
                response => return Ok(response),
            }
        }
        broken("an old map reaches a key within 4 redirects", key.escape_ascii().to_string())
    }

    /// The first answer at these addresses that is a result or `MOVED`.
    fn ask_any(&mut self, addresses: &[String], ask: &Ask) -> Verdict<Response> {
        for at in addresses.iter().filter_map(|address| place_of(address)) {
            if self.site.replica(at).is_none_or(Node::is_blank) {
                continue;
            }
            let origin = self.site.ask(CONN, at, ask, true);
            for _ in 0..2 * DEADLINE_MS {
                self.step()?;
                match self.site.take_reply(origin) {
                    Some(Response::Error(error)) if error.code != ErrorCode::Moved => break,
                    Some(response) => return Ok(response),
                    None => {}
                }
            }
        }
        broken(LIVENESS, format!("no answer to {ask:?} at {addresses:?}"))
    }
}
