//! The calls of the service Auth that manage users. They are the users of `beachctl user`, and a
//! password is a token that a person chose.

use crate::ask::Ask;
use crate::call::{Call, unexpected};
use crate::messages::{
    AuthenticateRequest, Empty, HeaderResponse, NameRequest, RolesResponse, UserAddRequest,
    UsersResponse,
};
use crate::{Code, Status, login, watch};
use beachdb_base::access::{
    ADMIN_ROLE, AccessChange, AccessEntry, AccessRefusal, User, Verifier, common_name_mark,
};
use beachdb_base::limits::MAX_TOKEN_BYTES;
use beachdb_proto::{Description, ListedUser, Subject, UserList};
use std::rc::Rc;

/// etcd enables authentication only if this user is an admin.
pub(crate) const ROOT_USER: &str = "root";

/// How an operator logs in if `root` has no password.
const REGAIN_ACCESS: &str = "log in with a client certificate whose common name is root. If you \
    have none, restart the nodes with BEACHD_AUTH=off and client addresses on loopback, run \
    beachctl user token root at the leader, and restart them with their usual settings";

/// Changes users, roles, or alarms.
pub(crate) async fn change_access(
    call: &Call,
    change: AccessChange,
) -> Result<HeaderResponse, Status> {
    // The encoder does not check the limits.
    let encoded = change.encode();
    match AccessChange::decode(&encoded) {
        Ok(decoded) if decoded == change => {}
        Ok(_) => return Err(Status::TOO_LARGE),
        Err(error) => return Err(Status::own(Code::InvalidArgument, error)),
    }
    if call.view().floor.is_none() {
        // The change uses revisions. If the history began after them, a watch from revision 1
        // would fail.
        watch::history_floor(call, Rc::new((Vec::new(), vec![0]))).await?;
    }
    call.ask(Ask::Change(AccessEntry::Change(change).into(), encoded.len())).await?;
    Ok(HeaderResponse { header: call.last_header() })
}

/// Makes a change that must be the same in all regions.
pub(crate) async fn change(call: &Call, change: AccessChange) -> Result<HeaderResponse, Status> {
    if call.view().has_other_regions {
        return Err(Status::own(
            Code::FailedPrecondition,
            "this change would reach only region 1; use beachctl user or beachctl auth, which change all regions",
        ));
    }
    let response = change_access(call, change).await?;
    if call.view().has_other_regions {
        return Err(Status::own(
            Code::Internal,
            "the change was applied in region 1, but a new region may lack it; repeat it with beachctl user or beachctl auth",
        ));
    }
    Ok(response)
}

/// Refuses an empty name, which no user can have. etcd checks the rights first.
pub(crate) fn existing(call: &Call, name: String) -> Result<String, Status> {
    if name.is_empty() { call.require_admin().and(Err(Status::USER_NOT_FOUND)) } else { Ok(name) }
}

pub(crate) async fn enable(call: &Call, _: Empty) -> Result<HeaderResponse, Status> {
    match change(call, AccessChange::RequireFor(ROOT_USER.to_owned())).await {
        Err(status) if status == Status::USER_NOT_FOUND => Err(Status::NO_ROOT_USER),
        // etcdctl then creates the role, and assigns it.
        Err(status) if status == Status::ROLE_NOT_GRANTED => Err(Status::NO_ROOT_ROLE),
        // `root` is an admin without a password. etcd accepts that, and Cilium relies on it before
        // it has TLS. The node accepts `Require` only from an admin, and the client may have no
        // login, so the server proposes it.
        Err(status) if status == AccessRefusal::NoToken.into() => {
            let response = change(&call.as_server(), AccessChange::Require(true)).await?;
            log::warn!("users: logins are on, and root has no password advice={REGAIN_ACCESS:?}");
            Ok(response)
        }
        result => result,
    }
}

pub(crate) async fn disable(call: &Call, _: Empty) -> Result<HeaderResponse, Status> {
    change(call, AccessChange::Require(false)).await
}

async fn verifier(call: &Call, user: &str, password: &str) -> Result<Verifier, Status> {
    if !(1..=MAX_TOKEN_BYTES).contains(&password.len()) {
        return Err(Status::own(
            Code::InvalidArgument,
            format!("a password must have 1 to {MAX_TOKEN_BYTES} bytes"),
        ));
    }
    // The hash is expensive, so the node's own check of the rights would come too late.
    call.require_admin()?;
    let (_, inputs) = login::inputs(call, user).await?;
    let password = password.as_bytes();
    login::slow_verifier(call, password, inputs.slow_salt(password)).await
}

/// Refuses to delete or demote `root` while logins are required.
pub(crate) fn protect_root(call: &Call, user: &str) -> Result<(), Status> {
    call.require_admin()?;
    if user == ROOT_USER && call.view().requires_login {
        Err(Status::BAD_AUTH_CHANGE)
    } else {
        Ok(())
    }
}

/// All users and roles, with every acknowledged change. The caller decides what the client sees.
pub(crate) async fn current(call: &Call) -> Result<UserList, Status> {
    call.catch_up().await?;
    describe(&call.as_server()).await
}

/// The users and roles that this node has applied. Only an admin may list them.
pub(crate) async fn describe(call: &Call) -> Result<UserList, Status> {
    match call.describe(Subject::Users).await? {
        Description::Users(list) => Ok(list),
        _ => Err(unexpected()),
    }
}

/// Refuses a client unless it is an admin, or its own user passes `test`.
pub(crate) fn require_admin_or(
    call: &Call,
    users: &[ListedUser],
    test: impl Fn(&ListedUser) -> bool,
) -> Result<(), Status> {
    let is_allowed = call.user_passes(|own| {
        users.iter().any(|user| user.name == own.name && (user.admin || test(user)))
    });
    if is_allowed { Ok(()) } else { Err(call.deny()) }
}

/// A user without a password logs in with a certificate whose common name is the user's name.
pub(crate) async fn add(call: &Call, request: UserAddRequest) -> Result<HeaderResponse, Status> {
    let UserAddRequest { name, password, options } = request;
    if name.is_empty() {
        return call.require_admin().and(Err(Status::NO_USER));
    }
    let (token, certificate) = match options.is_some_and(|options| options.no_password) {
        true => (None, Some(common_name_mark(&name))),
        false => (Some(verifier(call, &name, &password).await?), None),
    };
    change(
        call,
        AccessChange::Add(User { name, admin: false, token, certificate, grants: [].into() }),
    )
    .await
}

pub(crate) async fn delete(call: &Call, request: NameRequest) -> Result<HeaderResponse, Status> {
    protect_root(call, &request.name)?;
    change(call, AccessChange::Delete(existing(call, request.name)?)).await
}

pub(crate) async fn change_password(
    call: &Call,
    request: AuthenticateRequest,
) -> Result<HeaderResponse, Status> {
    let user = existing(call, request.name)?;
    let token = verifier(call, &user, &request.password).await?;
    let UserList { users, .. } = current(call).await?;
    if users.iter().any(|known| known.name == user && !known.has_token) {
        // As in etcd, a user who was added without a password keeps needing the certificate.
        return Ok(HeaderResponse { header: call.last_header() });
    }
    change(call, AccessChange::Token { user, token }).await
}

pub(crate) async fn get(call: &Call, request: NameRequest) -> Result<RolesResponse, Status> {
    let UserList { users, .. } = current(call).await?;
    require_admin_or(call, &users, |own| own.name == request.name)?;
    let user =
        users.into_iter().find(|user| user.name == request.name).ok_or(Status::USER_NOT_FOUND)?;
    let mut roles = user.roles;
    roles.extend(user.admin.then(|| ADMIN_ROLE.to_owned()));
    roles.sort();
    Ok(RolesResponse { header: call.last_header(), roles })
}

pub(crate) async fn list(call: &Call, _: Empty) -> Result<UsersResponse, Status> {
    call.catch_up().await?;
    let UserList { users, .. } = describe(call).await?;
    let users = users.into_iter().map(|user| user.name).collect();
    Ok(UsersResponse { header: call.last_header(), users })
}
