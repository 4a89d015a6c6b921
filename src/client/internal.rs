//! Items for the other crates of BeachDB. They may change in any release.

pub use crate::survey::{SurveyError, survey};

use crate::{Attempt, Client, ClientError, ClientOptions, Effect};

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
