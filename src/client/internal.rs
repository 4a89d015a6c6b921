//! Items for the other crates of BeachDB. They may change in any release.

pub use crate::home::Home;
pub use crate::survey::{SurveyError, survey};

use crate::connect::Subject;
use crate::{Attempt, Client, ClientError, ClientOptions, Effect, Regions};
use beachdb_proto::{Opcode, Request, Response, TraceRequest};

/// Connects a router that stays in the cluster of the earlier routers with this `home`.
pub fn router_in(options: ClientOptions, home: &Home) -> Result<Regions, ClientError> {
    Regions::in_cluster(options, home)
}

/// Asks one node about itself. A node that waits to be added knows no users and no uid, and refuses
/// both with `BUSY`. It is then asked again without them.
pub fn ask_node<T>(
    options: ClientOptions,
    call: fn(&mut Client) -> Result<T, ClientError>,
) -> Result<T, ClientError> {
    let mut client = Client::configured(options.clone())?;
    let Err(attempt) = client.ensure_connected(Subject::Node, client.deadline()) else {
        return call(&mut client);
    };

    let anonymous = ClientOptions { login: None, cluster: String::new(), ..options };
    if matches!(attempt, Attempt::Busy(_))
        && let Ok(answer) = Client::with_options(anonymous).and_then(|mut again| call(&mut again))
    {
        return Ok(answer);
    }
    Err(client.failure(attempt, Effect::NotApplied))
}

/// Like [`Client::clients`], but without a retry. A node that cannot check the user's rights would
/// refuse every attempt until the deadline.
pub fn clients_once(client: &mut Client) -> Result<String, ClientError> {
    let deadline = client.deadline();
    match client.try_once(&Request::Trace(TraceRequest::Clients), deadline, deadline)? {
        Response::Trace(document) => Ok(crate::text(document)),
        other => Err(client.unexpected(Opcode::Trace, &other)),
    }
}
