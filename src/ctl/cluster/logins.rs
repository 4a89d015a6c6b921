//! The users of a cluster with several regions. Each region has its own copy, so a change goes to
//! all of them, and a report compares them.

use super::regions::finish;
use super::session::Session;
use crate::error_texts;
use crate::text::output::Failure;
use crate::text::printable;
use beachdb_base::access::AccessChange;
use beachdb_base::region::RegionMap;
use beachdb_base::{LogIndex, RegionId};
use beachdb_client::{Client, ClientError, Effect, ErrorCode};
use beachdb_proto::documents::{Document, UsersStatus};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// How to repair the users who differ between the regions.
pub(crate) const REPAIR: &str =
    "repeat the last change of each of these users. After a user add, delete the user first";

/// The USERS document of the session's region.
pub(crate) fn document(session: &mut Session) -> Result<Document<UsersStatus>, ClientError> {
    printable::fetch(session.client()?, Client::users)
}

/// What one region says about logins.
pub(crate) struct Logins {
    pub required: bool,
    /// Whether the node that answered requires them.
    pub required_here: bool,
    /// The rights of each user, and the id of the token; `None` if only admins may see them.
    users: Option<BTreeMap<String, (Value, Option<u32>)>>,
}

impl Logins {
    pub fn of(session: &mut Session) -> Result<Self, Failure> {
        match document(session) {
            Ok(all) => {
                // Roles exist only in region 1.
                let users = all.users.iter().map(|user| {
                    let rights = json!([user.admin, user.token, user.certificate, user.grants]);
                    (user.name.clone(), (rights, user.token_id))
                });
                let users = Some(users.collect());
                Ok(Self { required: all.required, required_here: all.required_here, users })
            }
            // A refusal shows that authentication is required.
            Err(e)
                if let Some(ErrorCode::Unauthenticated | ErrorCode::PermissionDenied) =
                    e.code() =>
            {
                Ok(Self { required: true, required_here: true, users: None })
            }
            Err(e) => Err(e.into()),
        }
    }
}

/// How the regions differ.
#[derive(Default)]
pub(crate) struct Differences {
    /// The regions that require no login, if others do.
    pub open: Vec<RegionId>,
    /// The users who are missing in some regions, or have other rights or tokens there.
    pub users: BTreeSet<String>,
    /// Why some regions could not be compared.
    pub unknown: Vec<String>,
}

impl Differences {
    pub fn among(session: &Session, map: &RegionMap) -> Self {
        let mut found = Self::default();
        let mut answers = Vec::new();
        for region in map.iter() {
            match Logins::of(&mut session.in_region(region)) {
                Ok(logins) => answers.push((region.id, logins)),
                Err(failure) => {
                    found.unknown.push(format!("region {} was not compared: {failure}", region.id))
                }
            }
        }

        if answers.iter().any(|(_, logins)| logins.required) {
            found.open = answers.iter().filter(|(_, it)| !it.required).map(|(id, _)| *id).collect();
        }
        let lists: Vec<_> = answers.iter().filter_map(|(_, it)| it.users.as_ref()).collect();
        for (name, (rights, token)) in lists.iter().copied().flatten() {
            // A password has no id.
            let is_same = |(other_rights, other_token): &(Value, Option<u32>)| {
                rights == other_rights && token.zip(*other_token).is_none_or(|(a, b)| a == b)
            };
            if !lists.iter().all(|other| other.get(name).is_some_and(is_same)) {
                found.users.insert(name.clone());
            }
        }
        found
    }

    /// The open regions, in words; `None` if there are none.
    pub fn of_logins(&self) -> Option<String> {
        let open: Vec<String> = self.open.iter().map(RegionId::to_string).collect();
        let regions = if open.len() == 1 { "region" } else { "regions" };
        (!open.is_empty())
            .then(|| format!("authentication is on, but off in {regions} {}", open.join(", ")))
    }

    /// The users who differ, in words; `None` if there are none.
    pub fn of_users(&self) -> Option<String> {
        let names: Vec<&str> = self.users.iter().map(String::as_str).collect();
        (!names.is_empty())
            .then(|| format!("the regions disagree about these users: {}", names.join(", ")))
    }
}

/// Changes the users in the region of the endpoints, and then in the others.
///
/// A split copies the users to its child, perhaps just before the change. So the regions are listed
/// again after each round of changes, until there is no new one.
pub(crate) fn change_users(
    session: &mut Session,
    change: &AccessChange,
) -> Result<LogIndex, Failure> {
    // An earlier run may have deleted the user in some regions only.
    let is_gone = |error: &ClientError| {
        matches!(change, AccessChange::Delete(_)) && error_texts::is_unknown_user(error)
    };

    // Before the change, which may end this login.
    let known = session.mapped_regions()?.map().clone();
    let at_home = session.client()?.change_users(change);
    let goes_on = match &at_home {
        Ok(_) => true,
        Err(error) => error.effect() == Effect::Unknown || is_gone(error),
    };
    if !goes_on || session.global.region.is_some() {
        return Ok(at_home?);
    }

    let regions = session.regions()?;
    let home = regions.home();
    let mut asked = BTreeSet::from([home]);
    let mut failed = Vec::new();
    loop {
        let silent = regions.refresh();
        let ids = regions.map().iter().map(|region| region.id);
        let others: Vec<RegionId> = ids.filter(|id| asked.insert(*id)).collect();
        if others.is_empty() {
            // A refusal is expected if the change has ended this login.
            let is_outage = |error: &ClientError| error.code().is_none_or(ErrorCode::retryable);
            let first = silent.into_iter().find(|(_, error)| is_outage(error) && failed.is_empty());
            failed.extend(first.map(|(region, error)| {
                format!("could not check whether region {region} was split meanwhile: {error}")
            }));
            break;
        }
        for region in others {
            let changed = regions.client(region).and_then(|client| client.change_users(change));
            let is_inherited = |error: &ClientError| {
                known.get(region).is_none() && error_texts::is_known_user(error)
            };
            if let Err(error) = changed
                && !is_gone(&error)
                && !is_inherited(&error)
            {
                failed.push(format!("region {region} has not confirmed the change: {error}"));
            }
        }
    }
    regions.client(home)?;

    let again = match change {
        AccessChange::Add(_) => "when all regions answer, delete the user and add it again",
        _ => "run the command again when all regions answer",
    };
    if !regions.is_split() {
        at_home.clone()?;
    }
    finish(&failed, again).and(at_home.map_err(Failure::from))
}
