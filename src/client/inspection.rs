//! The calls with which `beachctl` queries single nodes.

use crate::blocking::block_on;
use crate::core::attempt::{AttemptError, Subject};
use crate::{Client, ClientError, ClientOptions, Effect};
use beachdb_proto::{Opcode, Request, Response, TraceRequest};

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
    if matches!(attempt, AttemptError::Busy(_))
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
