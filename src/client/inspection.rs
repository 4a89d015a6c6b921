//! The calls with which `beachctl` and `beach-loadgen` look at single nodes and regions.

use crate::blocking::block_on;
use crate::core::attempt::{Attempt, Subject};
use crate::{Client, ClientError, ClientOptions, Effect, Home, Regions};
use beachdb_proto::{Opcode, Request, Response, TraceRequest};

/// Connects a router that stays in the cluster of the earlier routers with this `home`.
pub fn router_in(options: ClientOptions, home: &Home) -> Result<Regions, ClientError> {
    Regions::in_cluster(options, home)
}

/// The uid of the cluster to which `client` is connected.
#[must_use]
pub fn cluster_uid(client: &Client) -> beachdb_base::ClusterUid {
    client.core.cluster_uid()
}

/// Asks one node about itself. A node that waits to be added knows no users and no uid, and refuses
/// both with `BUSY`. It is then asked again without them.
pub fn ask_node<T>(
    options: ClientOptions,
    call: impl Fn(&mut Client) -> Result<T, ClientError>,
) -> Result<T, ClientError> {
    let mut client = Client::configured(options.clone())?;
    let deadline = client.core.deadline();
    let Err(attempt) = block_on(client.core.ensure_connected(Subject::Node, deadline)) else {
        return call(&mut client);
    };

    let anonymous = ClientOptions { login: None, cluster: String::new(), ..options };
    if matches!(attempt, Attempt::Busy(_))
        && let Ok(answer) = Client::with_options(anonymous).and_then(|mut again| call(&mut again))
    {
        return Ok(answer);
    }
    Err(client.core.failure(attempt, Effect::NotApplied))
}

/// Like [`Client::clients`], but without a retry. A node that cannot check the user's rights would
/// refuse every attempt until the deadline.
pub fn clients_once(client: &mut Client) -> Result<String, ClientError> {
    let deadline = client.core.deadline();
    let request = Request::Trace(TraceRequest::Clients);
    match block_on(client.core.try_once(&request, deadline, deadline))? {
        Response::Trace(document) => Ok(crate::text(document)),
        other => Err(client.core.unexpected(Opcode::Trace, &other)),
    }
}
