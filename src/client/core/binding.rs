//! [`Binding`]: keeps the connections of a router's client within one region.

use super::Wire;
use super::attempt::WireError;
use super::connection::{Connection, refusal};
use super::home::Home;
use beachdb_base::region::RegionMap;
use beachdb_base::{Nanos, RegionId};
use beachdb_proto::{ErrorCode, HelloReply, RegionsReply, Request, Response};

/// The region to which a client's connections must lead. The default takes the region of its first
/// connection.
#[derive(Debug, Default)]
pub(crate) struct Binding {
    region: Option<RegionId>,
    /// The map that came with the last new connection.
    map_update: Option<RegionMap>,
}

impl Binding {
    pub const fn to(region: RegionId) -> Self {
        Self { region: Some(region), map_update: None }
    }

    pub const fn region(&self) -> Option<RegionId> {
        self.region
    }

    pub const fn take_map(&mut self) -> Option<RegionMap> {
        self.map_update.take()
    }

    /// Refuses a new connection to another region.
    pub fn check(&mut self, hello: &HelloReply) -> Result<(), WireError> {
        let found = hello.region().unwrap_or(RegionId::FIRST);
        if !found.is_valid() {
            return Err(WireError::Io(
                "this replica is new, and does not know its region yet".into(),
            ));
        }
        let expected = *self.region.get_or_insert(found);
        if found != expected {
            return Err(WireError::Io(format!(
                "this port belongs to region {found}, not to region {expected}"
            )));
        }
        Ok(())
    }

    /// After a split, sends REGIONS, so that the connection gets `MOVED`.
    pub async fn fetch_map(
        &mut self,
        connection: &mut Connection<impl Wire>,
        home: &Home,
        deadline: Nanos,
    ) -> Result<(), WireError> {
        if connection.hello().region().is_none() {
            return Ok(());
        }
        match connection.ask(&Request::Regions, deadline).await? {
            Response::Regions(json) => {
                self.map_update = RegionsReply::from_json(&json).map(|reply| reply.map);
                self.map_update.iter().for_each(|map| home.learn(map));
            }
            // Each request with a key gets this error, too, and reports it.
            Response::Error(error) if error.code == ErrorCode::Unauthenticated => {}
            Response::Error(error) => return Err(WireError::Io(error.to_string())),
            other => return Err(refusal("REGIONS", other)),
        }
        Ok(())
    }
}
