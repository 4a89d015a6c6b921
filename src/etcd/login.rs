//! Logins. etcd's password is the token of a BeachDB user.
//!
//! In etcd each call carries its login, but the node knows one user for each connection. So the
//! first call with a login binds its connection to this user. A later call on this connection is
//! refused unless it carries the same login. No call can therefore use the rights of another one,
//! even if a proxy shares the connection between clients.
//!
//! A [token](crate::token) expires only for new logins. A connection that has logged in with it can
//! keep using it, because several clients never ask for a new one.

use crate::call::{Ask, Call};
use crate::messages::{AuthStatusResponse, AuthenticateRequest, AuthenticateResponse, Empty};
use crate::token::{Credentials, LoginToken};
use crate::{Code, Status};
use beachdb_base::txn::Txn;

/// The user of a connection.
#[derive(Default)]
pub(crate) struct Login {
    /// The credentials that the node is checking or has accepted.
    credentials: Option<Credentials>,
    /// The token of the last successful login.
    token: Option<String>,
    has_succeeded: bool,
    pub has_failed: bool,
}

impl Login {
    /// Whether the connection is bound to a user who logs in with a token.
    pub const fn is_bound(&self) -> bool {
        self.credentials.is_some()
    }
}

/// Logs the connection in, unless it is logged in already. `is_proven` means that the client has a
/// valid token, so it is not guessing a password.
async fn log_in(call: &Call, credentials: Credentials, is_proven: bool) -> Result<(), Status> {
    if *call.shared().login.credentials.get_or_insert_with(|| credentials.clone()) != credentials {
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
    let result = call.ask(Ask::Auth { credentials, is_proven }).await;
    let login = &mut call.shared().login;
    login.has_succeeded |= result.is_ok();
    login.has_failed |= result.is_err();
    match result {
        // The node lags, and may not know this user yet. A client retries only if the node is
        // unavailable.
        Err(status) if status == Status::TOO_MANY_REQUESTS => {
            Err(Status { code: Code::Unavailable, ..status })
        }
        result => result.map(drop),
    }
}

async fn log_in_with_token(call: &Call, text: String) -> Result<(), Status> {
    let token = LoginToken::parse(&text).ok_or(Status::AUTH_FAILED)?;
    let seal = call.seal(token.user()).await;
    let credentials = token.open(&seal).ok_or(Status::AUTH_FAILED)?;
    let is_proven = !credentials.is_forged();
    log_in(call, credentials, is_proven).await?;
    call.shared().login.token = Some(text);
    Ok(())
}

/// Makes sure that a call runs with the rights of its own token, or of the client's certificate if
/// it has none.
pub(crate) async fn use_token(call: &Call, token: Option<String>) -> Result<(), Status> {
    match token {
        Some(token) if call.shared().login.token.as_ref() == Some(&token) => {
            call.note_login();
            Ok(())
        }
        Some(token) if call.view().requires_login => {
            let result = Box::pin(log_in_with_token(call, token)).await;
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
        // Another node may just have enabled logins. A read makes this node apply that change,
        // which then refuses the read.
        match call.commit(Txn::default(), false).await {
            _ if call.view().requires_login => {}
            Ok(_) => return Err(Status::AUTH_NOT_ENABLED),
            // The node does not know whether logins are required. After `AUTH_NOT_ENABLED`, the
            // client would continue without a login.
            Err(status) => return Err(Status { code: Code::Unavailable, ..status }),
        }
    }
    let credentials = Credentials::new(request.name.as_bytes(), request.password.as_bytes());
    let credentials = credentials.ok_or(Status::AUTH_FAILED)?;
    // The password is checked even if it was right before.
    call.shared().login.has_succeeded = false;
    log_in(call, credentials.clone(), false).await?;
    let seal = call.seal(&credentials.user).await;
    if !seal.verifier.fits(&credentials.password) {
        // The password was replaced in the meantime.
        return Err(Status::AUTH_FAILED);
    }
    let token = LoginToken::new(credentials, &seal).text();
    call.shared().login.token = Some(token.clone());
    Ok(AuthenticateResponse { header: call.last_header(), token })
}

pub(crate) async fn status(call: &Call, _: Empty) -> Result<AuthStatusResponse, Status> {
    Ok(AuthStatusResponse { header: call.last_header(), enabled: call.view().requires_login })
}
