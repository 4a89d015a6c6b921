//! Logins. Each call has its own user: that of its [token](crate::token), or else that of the
//! client's certificate. A proxy can therefore share a connection between users.
//!
//! Invariants:
//! - A call is [identified](Logins::run) before it sends a request of its user. It keeps the user's
//!   id until it ends, and the node refuses this id after the password has changed.
//! - A token is reported as invalid only after the node has applied all acknowledged logins.
//! - An open call counts as a use of its token.

use crate::NodePort;
use crate::ask::Ask;
use crate::call::{Call, CallId, CallLogin, Logins, Shared, unexpected};
use crate::messages::{AuthStatusResponse, AuthenticateRequest, AuthenticateResponse, Empty};
use crate::token::{Credentials, LoginInputs};
use crate::{Code, Status};
use beachdb_base::access::AccessEntry;
use beachdb_base::access::{
    Account, AccountKey, SERVER_USER, SlowSalt, TOKEN_IDLE_S, TOKEN_USE_STEP_S, TokenHash,
    TokenUse, Verifier,
};
use beachdb_proto::{ErrorCode, Response};

/// The tokens of open calls are looked up again after this many ticks, which take about a minute.
const TICKS_PER_LOOKUP: u32 = 64;

impl Logins {
    /// The login of a new call.
    pub fn open(&mut self, id: CallId, token: Option<String>) -> Option<Box<CallLogin>> {
        let token = Some(token?);
        self.pending.push(id);
        Some(Box::new(CallLogin { token, ..CallLogin::default() }))
    }

    pub fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Reports the user of a call to the server, unless the last call had the same one. Returns the
    /// user.
    pub fn note_user(&mut self, node: &mut dyn NodePort, user: u64) -> u64 {
        let is_between_users =
            ![self.last_user, user].iter().any(|id| matches!(*id, 0 | SERVER_USER));
        if self.last_user != user
            && !(beachdb_base::planted!(UserOfPreviousCall) && is_between_users)
        {
            self.last_user = user;
            node.note_user(user);
        }
        self.last_user
    }

    pub fn tick(shared: &mut Shared) {
        let logins = &mut shared.logins;
        logins.ticks = (logins.ticks + 1) % TICKS_PER_LOOKUP;
        if logins.ticks == 0 {
            logins.recorded.clear();
            Self::look_up_again(shared);
        }
    }

    /// The next [run](Logins::run) looks up the tokens of all open calls.
    pub fn look_up_again(Shared { logins, calls, .. }: &mut Shared) {
        let open = calls.iter().filter_map(|(id, call)| Some((id, call.as_ref()?.login.as_ref()?)));
        logins.pending.extend(open.filter(|(_, login)| login.token.is_some()).map(|(id, _)| id));
    }

    /// Answers the pending lookups, and records the use of their tokens.
    pub fn run(shared: &mut Shared, node: &mut dyn NodePort) {
        shared.logins.certified = node.account(AccountKey::Certificate);
        if let Some(id) = shared.logins.certified.as_ref().map(|account| account.id) {
            // The limits for clients without a login end now.
            shared.logins.note_user(node, id);
        }
        if shared.logins.pending.is_empty() {
            return;
        }
        let unix_s = node.unix_s();
        shared.logins.unix_s = unix_s;
        for id in std::mem::take(&mut shared.logins.pending) {
            let Some(Some(call)) = shared.calls.get_mut(id) else { continue };
            let Some(login) = &mut call.login else { continue };
            let name = login.name.take();
            let found = match (&name, &login.token) {
                (Some(name), _) => {
                    login.inputs = Some(node.login_inputs());
                    node.account(AccountKey::Name(name))
                }
                (None, Some(token)) => account_of(node, token, unix_s),
                (None, None) => None,
            };
            if login.answer.is_none() {
                login.answer = Some(found.clone());
                shared.ready.push_back(call.first_task);
            }
            let (None, Some(token), Some(account)) = (name, &login.token, found) else { continue };
            // The limits for clients without a login end now, even if the request is incomplete.
            shared.logins.note_user(node, account.id);
            if account
                .used_s
                .is_some_and(|used_s| unix_s.saturating_sub(used_s) >= TOKEN_USE_STEP_S)
                && let hash = TokenHash::of(token)
                && shared.logins.recorded.insert((hash, account.used_s))
            {
                let change = token_use(account, hash, unix_s);
                shared.send_detached(SERVER_USER, Ask::short_change(AccessEntry::TokenUse(change)));
            }
        }
    }
}

/// The user of a valid token.
fn account_of(node: &dyn NodePort, token: &str, unix_s: u64) -> Option<Account> {
    node.account(AccountKey::Token(TokenHash::of(token))).filter(|account| {
        account.used_s.is_some_and(|used_s| unix_s.saturating_sub(used_s) < TOKEN_IDLE_S)
    })
}

fn token_use(account: Account, hash: TokenHash, used_s: u64) -> TokenUse {
    TokenUse {
        user: account.name,
        user_id: account.id,
        hash,
        used_s,
        is_new: false,
        rehashed: None,
    }
}

/// Uses the login of a call; `None` if the call has ended.
fn with_login<T>(call: &Call, work: impl FnOnce(&mut CallLogin) -> T) -> Option<T> {
    Some(work(call.shared().call(call.id())?.login.get_or_insert_default()))
}

/// Waits for the result of the call's last lookup.
async fn answer(call: &Call) -> Option<Account> {
    call.wait(|shared, _| shared.call(call.id())?.login.as_ref()?.answer.clone()).await
}

/// Looks up the user with this name, or else the user of the call's token. Only the first task of a
/// call may do this.
async fn look_up(call: &Call, name: Option<&str>) -> Option<Account> {
    with_login(call, |login| {
        login.name = name.map(str::to_owned);
        login.answer = None;
    });
    call.shared().logins.pending.push(call.id());
    answer(call).await
}

/// The user with this name if there is one, and the inputs for a new token or password.
pub(crate) async fn inputs(
    call: &Call,
    name: &str,
) -> Result<(Option<Account>, LoginInputs), Status> {
    let account = look_up(call, Some(name)).await;
    Ok((account, with_login(call, |login| login.inputs.take()).flatten().ok_or_else(unexpected)?))
}

/// Waits until this node has applied all acknowledged changes.
async fn catch_up(call: &Call) -> Result<(), Status> {
    call.as_server().catch_up().await.map_err(retryable)
}

/// A client retries a login only if the node is unavailable.
fn retryable(status: Status) -> Status {
    if status == Status::TOO_MANY_REQUESTS {
        Status { code: Code::Unavailable, ..status }
    } else {
        status
    }
}

/// Gives a call its user, if it has one.
pub(crate) async fn identify(call: &Call) -> Result<(), Status> {
    let has_token = call.shared().call(call.id()).is_some_and(|call| call.login.is_some());
    let account = match has_token {
        true => Box::pin(user_of_token(call)).await?,
        false => call.shared().logins.certified.clone(),
    };
    if account.is_some() {
        with_login(call, |login| login.account = account);
    }
    Ok(())
}

/// An invalid token is ignored unless logins are required.
async fn user_of_token(call: &Call) -> Result<Option<Account>, Status> {
    if let Some(account) = answer(call).await {
        return Ok(Some(account));
    }
    // Another node may just have issued the token.
    let caught_up = catch_up(call).await;
    match look_up(call, None).await {
        None if call.view().requires_login => {
            caught_up?;
            with_login(call, |login| login.is_refused = true);
            Ok(None)
        }
        account => Ok(account),
    }
}

/// The name of the call's user; `None` without a login.
pub(crate) fn user_name(call: &Call) -> Option<String> {
    Some(call.shared().call(call.id())?.login.as_ref()?.account.as_ref()?.name.clone())
}

/// Computes the slow verifier of a password. The server does the work on a lane.
pub(crate) async fn slow_verifier(
    call: &Call,
    password: &[u8],
    salt: SlowSalt,
) -> Result<Verifier, Status> {
    match call.ask(Ask::Stretch { password: password.to_vec(), salt }).await.map_err(retryable)? {
        Response::Value { value, .. } => Ok(salt.verifier(&value)),
        _ => Err(unexpected()),
    }
}

pub(crate) async fn authenticate(
    call: &Call,
    request: AuthenticateRequest,
) -> Result<AuthenticateResponse, Status> {
    // 1. Another node may just have enabled logins, or changed the password. A client continues
    //    without a login after `AUTH_NOT_ENABLED`, so a node that is not sure must not reply that.
    catch_up(call).await.map_err(|status| Status { code: Code::Unavailable, ..status })?;
    if !call.view().requires_login {
        return Err(Status::AUTH_NOT_ENABLED);
    }

    // 2. Check the password. The user is looked up first, so that a token never belongs to a later
    //    password than the one that was checked.
    let credentials = Credentials::new(request.name.as_bytes(), request.password.as_bytes());
    let Some(credentials) = credentials else {
        call.audit("login", Err(ErrorCode::AuthFailed));
        return Err(Status::AUTH_FAILED);
    };
    let (account, inputs) = inputs(call, &credentials.user).await?;
    let server = call.as_server();
    server.ask(Ask::Auth(credentials.clone())).await.map_err(retryable)?;
    let account = account.ok_or(Status::AUTH_FAILED)?;
    let unix_s = call.shared().logins.unix_s;

    // 3. Replicate the token, and replace a fast verifier in the same entry.
    let rehashed = match account.verifier.slow_salt() {
        None => {
            let password = &credentials.password;
            Some(slow_verifier(call, password, inputs.slow_salt(password)).await?)
        }
        Some(_) => None,
    };
    let token = inputs.token();
    let change =
        TokenUse { is_new: true, rehashed, ..token_use(account, TokenHash::of(&token), unix_s) };
    match server.ask(Ask::short_change(AccessEntry::TokenUse(change))).await {
        Ok(_) => Ok(respond(call, token).await),
        // The password was changed in the meantime.
        Err(status) if status == Status::USER_NOT_FOUND => Err(Status::AUTH_FAILED),
        Err(status) => Err(retryable(status)),
    }
}

/// Uses the new token once, so that the limits for clients without a login end on this connection.
async fn respond(call: &Call, token: String) -> AuthenticateResponse {
    with_login(call, |login| login.token = Some(token.clone()));
    look_up(call, None).await;
    AuthenticateResponse { header: call.last_header(), token }
}

/// Needs no login, so that a client can find out whether it must log in.
pub(crate) async fn status(call: &Call, _: Empty) -> Result<AuthStatusResponse, Status> {
    Ok(AuthStatusResponse { header: call.last_header(), enabled: call.view().requires_login })
}

#[cfg(test)]
mod tests;
