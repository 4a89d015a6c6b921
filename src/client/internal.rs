//! Items for the other crates of BeachDB. They may change in any release.

pub use crate::survey::{SurveyError, survey};

use crate::{Attempt, Client, ClientError, ClientOptions, Effect};
use beachdb_proto::{Opcode, Request, Response, TraceRequest};

/// Asks one node about itself. A node that waits to be added knows no users and no uid, and refuses
/// both with `BUSY`. It is then asked again without them.
pub fn ask_node<T>(
    options: ClientOptions,
    call: fn(&mut Client) -> Result<T, ClientError>,
) -> Result<T, ClientError> {
    let mut client = Client::configured(options.clone())?;
    let Err(attempt) = client.ensure_connected(client.deadline()) else { return call(&mut client) };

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
    match client.try_once(&Request::Trace(TraceRequest::Clients), client.deadline())? {
        Response::Trace(document) => Ok(crate::text(document)),
        other => Err(client.unexpected(Opcode::Trace, &other)),
    }
}
