//! Finds the regions and their ports, for the commands that must reach several of them.

use super::session::Session;
use crate::text::output::Failure;
use crate::text::printable::fetch;
use beachdb_base::RegionId;
use beachdb_base::region::{KeyRange, Region, RegionMap};
use beachdb_client::{Client, RegionRequest, RegionsReply};
use beachdb_proto::documents::Status;

/// Before a command: changes to the region of `--region`, or back to that of the endpoints.
pub(crate) fn enter(session: &mut Session) -> Result<(), Failure> {
    if let Some(chosen) = session.global.region
        && !session.is_in_region
    {
        let region = find(session, RegionId(chosen))?;
        let endpoints = ports_for(session, &region)?;
        *session = session.at(region.id, endpoints);
    }
    if let Some(regions) = &mut session.connected {
        regions.client(regions.home())?;
    }
    Ok(())
}

/// A node that waits to be added to region 1 knows of no split. Continues at another endpoint if
/// that one does.
pub(crate) fn skip_new_nodes(session: &mut Session) -> Result<(), Failure> {
    if !session.mapped_regions()?.is_split()
        && let Some(at) =
            session.global.endpoints.iter().position(|at| known_at(session, at).is_some())
    {
        session.global.endpoints.rotate_left(at);
        session.disconnect();
    }
    Ok(())
}

/// The newest record of every region. Reports the regions that do not answer.
pub(crate) fn discover(session: &mut Session) -> Result<RegionMap, Failure> {
    let regions = session.regions()?;
    for (region, error) in regions.refresh() {
        if !regions.is_split() {
            return Err(error.into());
        }
        eprintln!("beachctl: region {region} did not answer: {error}");
    }
    Ok(regions.map().clone())
}

/// The record of one region.
pub(crate) fn find(session: &mut Session, id: RegionId) -> Result<Region, Failure> {
    let given = session.global.endpoints.clone();
    let regions = session.regions()?;
    if regions.map().get(id).is_none() {
        regions.refresh();
    }
    match regions.map().get(id) {
        Some(region) if region.addresses.is_empty() && id == regions.home() => {
            Ok(Region { addresses: given, ..region.clone() })
        }
        Some(region) if !region.addresses.is_empty() => Ok(region.clone()),
        _ => Err(Failure::Failed(format!(
            "there is no region {id} with a known address; see beachctl region list"
        ))),
    }
}

/// Whether a command is for all regions: the cluster has several, and `--region` has not chosen
/// one.
pub(crate) fn is_for_all(session: &mut Session) -> Result<bool, Failure> {
    Ok(session.global.region.is_none() && session.mapped_regions()?.is_split())
}

/// Refuses a command that changes one region, unless the cluster has only one or `--region` has
/// chosen one.
pub(crate) fn require_one(session: &mut Session, advice: &str) -> Result<(), Failure> {
    match is_for_all(session)? {
        true => Err(Failure::Usage(format!(
            "this cluster has several regions, and the command changes only one; {advice}"
        ))),
        false => Ok(()),
    }
}

/// The ports of `region` on the nodes of the given endpoints. If none of these nodes has a replica,
/// the ports of its members.
fn ports_for(session: &mut Session, region: &Region) -> Result<Vec<String>, Failure> {
    if session.regions()?.home() == region.id {
        return Ok(session.global.endpoints.clone());
    }
    let port = |endpoint: &String| {
        let reply =
            known_at(session, endpoint).filter(|reply| reply.hosted.contains(&region.id))?;
        reply.region?.address_of(region.id, endpoint)
    };
    let ports: Vec<String> = session.global.endpoints.iter().filter_map(port).collect();
    Ok(if ports.is_empty() { region.endpoints() } else { ports })
}

/// What the node at `endpoint` knows of regions; `None` if it does not answer, or if its cluster
/// was never split.
pub(crate) fn known_at(session: &Session, endpoint: &str) -> Option<RegionsReply> {
    let mut client = session.connect(endpoint).ok()?;
    client.server()?.region()?;
    client.regions().ok()
}

/// The client addresses of all regions on the node of `endpoint`, unless `--region` has chosen one.
pub(crate) fn ports_of_node(session: &Session, endpoint: &str) -> Vec<String> {
    let reply = session.global.region.is_none().then(|| known_at(session, endpoint)).flatten();
    match reply {
        Some(RegionsReply { region: Some(own), hosted, .. }) => {
            hosted.into_iter().filter_map(|other| own.address_of(other, endpoint)).collect()
        }
        _ => vec![endpoint.to_owned()],
    }
}

/// A session for each region, on the connected node if it has a replica; `None` if the command is
/// for one region only.
pub(crate) fn on_this_node(
    session: &mut Session,
) -> Result<Option<Vec<(Region, Session)>>, Failure> {
    if !is_for_all(session)? {
        return Ok(None);
    }
    let home = session.regions()?.home();
    let endpoint = session.client()?.endpoint().to_owned();
    let hosted = session.client()?.regions()?.hosted;
    let map = discover(session)?;
    let there = |region: &Region| {
        let there = match home.address_of(region.id, &endpoint) {
            Some(here) if hosted.contains(&region.id) => session.at(region.id, vec![here]),
            _ => session.in_region(region),
        };
        (region.clone(), there)
    };
    Ok(Some(map.iter().map(there).collect()))
}

/// Has every region store the records of the `changed` ones, so that it can send clients there.
/// Returns what has failed.
pub(crate) fn announce(
    session: &mut Session,
    changed: &[RegionId],
) -> Result<Vec<String>, Failure> {
    let map = discover(session)?;
    let regions = session.regions()?;
    let mut failed = Vec::new();
    for receiver in map.iter() {
        let mut records =
            changed.iter().filter(|id| **id != receiver.id).filter_map(|id| map.get(*id));
        let stored = records.try_for_each(|record| {
            regions
                .client(receiver.id)?
                .change_regions(RegionRequest::Locate(&record.to_bytes()))
                .map(drop)
        });
        failed.extend(stored.err().map(|error| {
            format!("region {} has not stored the new addresses: {error}", receiver.id)
        }));
    }
    Ok(failed)
}

/// The end of a command whose later steps have failed in these ways.
pub(crate) fn finish(failed: &[String], again: &str) -> Result<(), Failure> {
    match failed {
        [] => Ok(()),
        _ => Err(Failure::Partial(format!("{}\nbeachctl: {again}", failed.join("\nbeachctl: ")))),
    }
}

/// All regions with their keys, in key order. A lone or selected region gets all keys.
pub(crate) fn chosen(session: &mut Session) -> Result<Vec<(RegionId, KeyRange)>, Failure> {
    if !is_for_all(session)? {
        return Ok(vec![(session.regions()?.home(), KeyRange::new(b"", b""))]);
    }
    Ok(discover(session)?.by_key().iter().map(|region| (region.id, region.range.clone())).collect())
}

/// The client addresses of their replicas, and the members whose address is unknown.
pub(crate) fn replicas(session: &mut Session) -> Result<(Vec<String>, Vec<u64>), Failure> {
    let (mut addresses, mut unknown) = (Vec::new(), Vec::new());
    for (id, _) in chosen(session)? {
        let client = session.regions()?.client(id)?;
        let status = fetch::<Status>(client, Client::status)?;
        for member in &status.members {
            match &member.client_address[..] {
                _ if status.node == Some(member.node) => {
                    addresses.push(client.endpoint().to_owned())
                }
                "" => unknown.push(member.node),
                address => addresses.push(address.to_owned()),
            }
        }
    }
    Ok((addresses, unknown))
}
