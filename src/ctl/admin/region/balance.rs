//! `region balance`: transfers leaders until no single transfer makes the load of the nodes more
//! even.

use super::list::measure;
use crate::cli::region_args::Balance;
use crate::cluster::session::Session;
use crate::text::output::Failure;

use beachdb_base::{NodeId, RegionId};
use beachdb_client::AdminRequest;
use serde_json::json;
use std::collections::BTreeMap;

/// A transfer must lower the load of the busier node by this share of the whole load. Smaller gains
/// may be noise.
const LEAST_GAIN: f64 = 0.01;

/// A region that has a leader.
#[derive(Clone, PartialEq, Debug)]
struct RegionLoad {
    region: RegionId,
    leader: u64,
    /// The voters that answer.
    voters: Vec<u64>,
    writes_per_s: f64,
}

pub(super) fn run(session: &mut Session, args: &Balance) -> Result<(), Failure> {
    let states = measure(session)?;
    let loads = states.iter().filter_map(|state| {
        let voters =
            state.members().iter().filter(|member| member.is_voter() && state.has_replica(member));
        let voters = voters.map(|voter| voter.node).collect();
        Some(RegionLoad {
            region: state.region.id,
            leader: state.survey.leader()?.0,
            voters,
            writes_per_s: state.writes_per_s(),
        })
    });
    let before: Vec<RegionLoad> = loads.collect();
    let after = balanced(before.clone());
    for (RegionLoad { region, leader: from, .. }, RegionLoad { leader: to, .. }) in
        before.iter().zip(&after).filter(|(a, b)| a != b)
    {
        if args.yes {
            let transfer = AdminRequest::Transfer(Some(NodeId(*to)));
            session.regions()?.client(*region)?.admin(&transfer)?;
        }
        let ok = if args.yes { "OK " } else { "" };
        let document = json!({"region": region, "from": from, "to": to, "done": args.yes});
        session
            .out
            .line(&format!("{ok}region {region}: from node {from} to node {to}"), &document)?;
    }
    if before == after {
        eprintln!("beachctl: no transfer would spread the leaders more evenly");
    } else if !args.yes {
        eprintln!("beachctl: nothing was changed; add --yes to transfer these leaders");
    }
    Ok(())
}

/// Half of a region's load is its share of the writes, and half is the same for all, so that idle
/// regions are spread, too.
fn balanced(mut regions: Vec<RegionLoad>) -> Vec<RegionLoad> {
    let count = regions.len() as f64;
    let writes = regions.iter().map(|entry| entry.writes_per_s).sum::<f64>();
    let load = |entry: &RegionLoad| {
        (1.0 / count + if writes > 0.0 { entry.writes_per_s / writes } else { 1.0 / count }) / 2.0
    };
    loop {
        let mut of_nodes: BTreeMap<u64, f64> = BTreeMap::new();
        regions.iter().for_each(|entry| *of_nodes.entry(entry.leader).or_default() += load(entry));
        let of = |node: u64| of_nodes.get(&node).copied().unwrap_or_default();
        let transfers = regions
            .iter()
            .enumerate()
            .flat_map(|(at, entry)| entry.voters.iter().map(move |to| (at, entry, *to)));
        let gains = transfers.map(|(at, entry, to)| {
            (load(entry).min(of(entry.leader) - of(to) - load(entry)), -of(to), at, to)
        });
        let best = gains
            .filter(|(gain, ..)| *gain > LEAST_GAIN)
            .max_by(|a, b| a.0.total_cmp(&b.0).then(a.1.total_cmp(&b.1)));
        let Some((_, _, at, to)) = best else { return regions };
        regions[at].leader = to;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leaders(regions: &[(u64, &[u64], f64)]) -> Vec<u64> {
        let entry = (1..).zip(regions).map(|(id, &(leader, voters, writes_per_s))| RegionLoad {
            region: RegionId(id),
            leader,
            voters: voters.to_vec(),
            writes_per_s,
        });
        balanced(entry.collect()).iter().map(|entry| entry.leader).collect()
    }

    #[test]
    fn balance_spreads_idle_regions_and_leaves_an_even_cluster_alone() {
        let all = &[1, 2, 3][..];
        let mut spread = leaders(&[(1, all, 0.0); 6]);
        spread.sort_unstable();
        assert_eq!(spread, [1, 1, 2, 2, 3, 3]);
        assert_eq!(
            leaders(&[(3, all, 100.0), (1, all, 104.0), (2, all, 97.0), (2, all, 0.0)]),
            [3, 1, 2, 2]
        );
    }

    #[test]
    fn balance_separates_busy_regions_among_their_own_voters() {
        let after =
            leaders(&[(1, &[1], 500.0), (1, &[1, 2], 500.0), (2, &[1, 2], 0.0), (2, &[1, 2], 0.0)]);
        assert_eq!(after[..2], [1, 2]);
        assert_ne!(after[2], after[3]);
    }
}
