//! `region`: list, split, add, move, balance, repair. Also what the other commands need to reach
//! all regions.
//!
//! No process watches the regions. Each command looks at the present state first, so it can be run
//! again after an interruption.

pub mod args;
mod balance;
pub(crate) mod diagnosis;
pub(crate) mod help;
mod list;
mod placement;
mod replace;
mod split;

pub(crate) use placement::replace_in_others;
pub(crate) use replace::first_replica;

use super::Session;
use super::output::Failure;
use super::survey::Survey;
use args::Region as Command;
use beachdb_base::access::AccessChange;
use beachdb_base::region::{Region, RegionMap};
use beachdb_base::{LogIndex, RegionId};
use beachdb_client::{Client, ClientError, Effect, ErrorCode, RegionRequest, RegionsReply};
use beachdb_proto::documents::{Member, Status};
use serde_json::Value;

/// `region`.
pub fn run(session: &mut Session, command: &Command) -> Result<(), Failure> {
    skip_new_nodes(session)?;
    match command {
        Command::List => list::run(session),
        Command::Split(args) => split::run(session, args),
        Command::Add(args) => placement::add(session, args),
        Command::Move(args) => placement::relocate(session, args),
        Command::Balance(args) => balance::run(session, args),
        Command::Repair(wait) => placement::repair(session, *wait),
    }
}

/// A node that waits to be added to region 1 knows of no split. Continues at another endpoint if
/// that one does.
fn skip_new_nodes(session: &mut Session) -> Result<(), Failure> {
    if !session.mapped_regions()?.is_split()
        && let Some(at) =
            session.global.endpoints.iter().position(|at| ask_node(session, at).is_some())
    {
        session.global.endpoints.rotate_left(at);
        session.regions = None;
    }
    Ok(())
}

/// One region, and what its members say.
pub(crate) struct Look {
    pub region: Region,
    pub survey: Survey,
}

impl Look {
    /// Asks the members of all regions at once.
    pub fn at_all(session: &Session, map: &RegionMap, take: fn(&Session) -> Survey) -> Vec<Self> {
        std::thread::scope(|scope| {
            let asking = map.by_key().into_iter().map(|region| {
                let there = session.at(region.id, region.endpoints());
                scope.spawn(move || Self { region: region.clone(), survey: take(&there) })
            });
            let asking: Vec<_> = asking.collect();
            asking
                .into_iter()
                .map(|thread| thread.join().expect("a survey does not panic"))
                .collect()
        })
    }

    /// Turns the counters into their growth since an earlier look.
    pub fn compare_all(looks: &mut [Self], earlier: &[Self], seconds: f64) {
        for look in looks {
            if let Some(before) = earlier.iter().find(|before| before.region.id == look.region.id) {
                look.survey.compare(&before.survey, seconds);
            }
        }
    }

    /// The members, as the leader knows them, or else as another member does.
    fn members(&self) -> &[Member] {
        self.survey.members()
    }

    /// Whether this member's own replica has answered.
    fn has_replica(&self, member: &Member) -> bool {
        self.survey
            .answers()
            .any(|(node, answer)| member.node == node && member.has_incarnation_of(&answer.status))
    }

    /// The writes that its clients have made in a second, between two looks.
    pub fn writes_per_s(&self) -> f64 {
        let is_write =
            |kind: &str| ["put", "delete", "write", "txn"].contains(&&*kind.to_lowercase());
        let all = self.survey.answers().flat_map(|(_, answer)| answer.outcomes());
        let writes: u64 = all
            .filter(|((kind, outcome), _)| is_write(kind) && *outcome == "ok")
            .map(|(_, count)| count)
            .sum();
        if self.survey.seconds > 0.0 { writes as f64 / self.survey.seconds } else { 0.0 }
    }
}

/// The newest record of every region. Reports the regions that do not answer.
fn discover(session: &mut Session) -> Result<RegionMap, Failure> {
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
fn is_for_all(session: &mut Session) -> Result<bool, Failure> {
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
pub(crate) fn ports_for(session: &mut Session, region: &Region) -> Result<Vec<String>, Failure> {
    if session.regions()?.home() == region.id {
        return Ok(session.global.endpoints.clone());
    }
    let port = |endpoint: &String| {
        let reply =
            ask_node(session, endpoint).filter(|reply| reply.hosted.contains(&region.id))?;
        reply.region?.address_of(region.id, endpoint)
    };
    let ports: Vec<String> = session.global.endpoints.iter().filter_map(port).collect();
    Ok(if ports.is_empty() { region.endpoints() } else { ports })
}

/// What the node at `endpoint` knows of regions; `None` if it does not answer, or if its cluster
/// was never split.
pub(crate) fn ask_node(session: &Session, endpoint: &str) -> Option<RegionsReply> {
    let mut client = Client::with_options(session.options(&[endpoint.to_owned()])).ok()?;
    client.server()?.region()?;
    client.regions().ok()
}

/// The client addresses of all regions on the node of `endpoint`, unless `--region` has chosen one.
pub(crate) fn ports_of_node(session: &Session, endpoint: &str) -> Vec<String> {
    let reply = session.global.region.is_none().then(|| ask_node(session, endpoint)).flatten();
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
) -> Result<Option<Vec<(RegionId, Session)>>, Failure> {
    if !is_for_all(session)? {
        return Ok(None);
    }
    let home = session.regions()?.home();
    let endpoint = session.client()?.endpoint().to_owned();
    let hosted = session.client()?.regions()?.hosted;
    let map = discover(session)?;
    let there = |region: &Region| {
        let here = home.address_of(region.id, &endpoint).filter(|_| hosted.contains(&region.id));
        (
            region.id,
            session.at(region.id, here.map_or_else(|| region.endpoints(), |here| vec![here])),
        )
    };
    Ok(Some(map.iter().map(there).collect()))
}

/// Adds the number of the region to a result, if STATUS has one.
pub(crate) fn add_number(result: &mut Value, status: &Status) {
    if let Some(region) = status.region {
        result["region"] = region.into();
    }
}

/// Changes the users in the region of the endpoints, and then in the others, because each region
/// has its own copy.
pub(crate) fn change_users(
    session: &mut Session,
    change: &AccessChange,
) -> Result<LogIndex, Failure> {
    // An earlier run may have deleted the user in some regions only.
    let is_gone = |error: &ClientError| {
        matches!(change, AccessChange::Delete(_))
            && error.code() == Some(ErrorCode::BadRequest)
            && error.to_string().contains("no user")
    };
    // Before the change, which may end this login.
    session.mapped_regions()?;
    let at_home = session.client()?.change_users(change);
    let goes_on = at_home
        .as_ref()
        .err()
        .is_none_or(|error| error.effect() == Effect::Unknown || is_gone(error));
    if !goes_on || !is_for_all(session)? {
        return Ok(at_home?);
    }
    let regions = session.regions()?;
    let home = regions.home();
    regions.refresh();
    let others: Vec<RegionId> =
        regions.map().iter().map(|region| region.id).filter(|id| *id != home).collect();
    let mut failed = Vec::new();
    for region in others {
        let changed = regions.client(region).and_then(|client| client.change_users(change));
        let error = changed.err().filter(|error| !is_gone(error));
        failed.extend(
            error.map(|error| format!("region {region} has not confirmed the change: {error}")),
        );
    }
    regions.client(home)?;
    let again = match change {
        AccessChange::Add(_) => "when all regions answer, delete the user and add it again",
        _ => "run the command again when all regions answer",
    };
    finish(&failed, again).and(at_home.map_err(Failure::from))
}

/// Has every region store the records of the `changed` ones, so that it can send clients there.
/// Returns what has failed.
fn announce(session: &mut Session, changed: &[RegionId]) -> Result<Vec<String>, Failure> {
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
fn finish(failed: &[String], again: &str) -> Result<(), Failure> {
    match failed {
        [] => Ok(()),
        _ => Err(Failure::Partial(format!("{}\nbeachctl: {again}", failed.join("\nbeachctl: ")))),
    }
}
