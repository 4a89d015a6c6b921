//! Logins. etcd's password is the token of a BeachDB user.
//!
//! In etcd each call carries its login, but the node knows one user for each connection. So the first call with a login binds its
//! connection to this user. A later call on this connection is refused unless it carries the same login. No call can therefore use the
//! rights of another one, even if a proxy shares the connection between clients.
//!
//! etcd's token is the name and the password in base64. Every node can check it, and it is valid until the user's token changes.

use crate::call::{Ask, Call};
use crate::messages::{AuthStatusResponse, AuthenticateRequest, AuthenticateResponse, Empty};
use crate::{Code, Status};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use beachdb_base::access::Token;
use beachdb_base::limits::MAX_USER_NAME_BYTES;

/// The user of a connection.
#[derive(Default)]
pub(crate) struct Login {
    /// The token of the login that is at the node or has succeeded.
    token: Option<String>,
    has_succeeded: bool,
    pub has_failed: bool,
}

impl Login {
    /// Whether the node takes the requests of this connection for those of a user with a token.
    pub const fn is_bound(&self) -> bool {
        self.token.is_some()
    }
}

/// Logs the connection in, unless that has happened.
async fn log_in(call: &Call, token: String) -> Result<(), Status> {
    let text = URL_SAFE_NO_PAD.decode(&token).ok().and_then(|bytes| String::from_utf8(bytes).ok());
    let (user, secret) =
        text.as_deref().and_then(|text| text.split_once(' ')).ok_or(Status::AUTH_FAILED)?;
    let is_name = (1..=MAX_USER_NAME_BYTES).contains(&user.len())
        && user.bytes().all(|byte| byte.is_ascii_graphic());
    if !is_name || Token::parse(secret).is_none() {
        return Err(Status::AUTH_FAILED);
    }
    if *call.shared().login.token.get_or_insert_with(|| token.clone()) != token {
        // The client opens a new connection, and logs in there.
        call.shared().login.has_failed = true;
        return Err(Status::own(
            Code::Unavailable,
            "this connection has another login; retry on a new one",
        ));
    }
    call.note_login();
    if call.shared().login.has_succeeded {
        return Ok(());
    }
    let result = call.ask(Ask::Auth { user: user.to_owned(), token: secret.to_owned() }).await;
    let login = &mut call.shared().login;
    login.has_succeeded |= result.is_ok();
    login.has_failed |= result == Err(Status::AUTH_FAILED);
    result.map(drop)
}

/// Makes sure that a call runs with the rights of its own token, or of the client's certificate if it has none.
pub(crate) async fn use_token(call: &Call, token: Option<String>) -> Result<(), Status> {
    match token {
        Some(token) if call.view().requires_login => {
            let result = Box::pin(log_in(call, token)).await;
            result.map_err(
                |status| if status == Status::AUTH_FAILED { Status::BAD_TOKEN } else { status },
            )
        }
        _ => Ok(()),
    }
}

pub(crate) async fn authenticate(
    call: &Call,
    request: AuthenticateRequest,
) -> Result<AuthenticateResponse, Status> {
    if !call.view().requires_login {
        return Err(Status::AUTH_NOT_ENABLED);
    }
    let token = URL_SAFE_NO_PAD.encode(format!("{} {}", request.name, request.password));
    // The password is checked even if it was right before.
    call.shared().login.has_succeeded = false;
    log_in(call, token.clone()).await?;
    Ok(AuthenticateResponse { header: call.last_header(), token })
}

pub(crate) async fn status(call: &Call, _: Empty) -> Result<AuthStatusResponse, Status> {
    Ok(AuthStatusResponse { header: call.last_header(), enabled: call.view().requires_login })
}
