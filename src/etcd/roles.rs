//! The calls of the service Auth that manage roles. The users with the role `root` are BeachDB's
//! admins.

use crate::call::Call;
use crate::messages::{
    Empty, HeaderResponse, NameRequest, Permission, RoleGetResponse, RoleGrantPermissionRequest,
    RoleRequest, RoleRevokePermissionRequest, RolesResponse, UserGrantRoleRequest,
    UserRevokeRoleRequest,
};
use crate::users::{self, existing};
use crate::{Code, Status};
use beachdb_base::access::{ADMIN_ROLE, AccessChange, Rights, RoleChange, RoleStep};
use beachdb_base::region::KeyRange;
use beachdb_proto::UserList;

/// The rights of etcd's types of permissions, by number.
pub(crate) const RIGHTS: [Rights; 3] = [
    Rights { read: true, write: false },
    Rights { read: false, write: true },
    Rights { read: true, write: true },
];
/// In etcd, this key means "no bound", both as the start and as the end of a range.
const EDGE: &[u8] = b"\0";

async fn change(call: &Call, role: String, step: RoleStep) -> Result<HeaderResponse, Status> {
    if role.is_empty() {
        // No change can name this role. etcd checks the rights and the user first.
        call.require_admin()?;
        let UserList { users, .. } = users::current(call).await?;
        return Err(match step {
            RoleStep::Add => Status::NO_ROLE_NAME,
            RoleStep::Assign(name) | RoleStep::Unassign(name)
                if users.iter().all(|user| user.name != name) =>
            {
                Status::USER_NOT_FOUND
            }
            RoleStep::Unassign(_) => Status::ROLE_NOT_GRANTED,
            _ => Status::ROLE_NOT_FOUND,
        });
    }
    let changes_admins =
        role == ADMIN_ROLE && !matches!(step, RoleStep::Add | RoleStep::Permit(..));
    let change = AccessChange::Role(RoleChange { role, step });
    if changes_admins {
        users::change(call, change).await
    } else {
        users::change_access(call, change).await
    }
}

/// No permission has an empty first key, or an empty range.
pub(crate) fn is_invalid(key: &[u8], range_end: &[u8]) -> bool {
    key.is_empty() || !range_end.is_empty() && range_end != EDGE && range_end <= key
}

pub(crate) fn range(key: &[u8], range_end: &[u8]) -> KeyRange {
    let start = if key == EDGE { &[][..] } else { key };
    match range_end {
        [] => KeyRange::new(key, &[key, b"\0"].concat()),
        EDGE => KeyRange::new(start, b""),
        end => KeyRange::new(start, end),
    }
}

/// Converts a role's permissions back to the form in which a client has granted them.
pub(crate) fn permissions(role: &[(KeyRange, Rights)]) -> Vec<Permission> {
    role.iter().filter_map(|(range, rights)| permission_on(range.clone(), *rights)).collect()
}

/// `None` without any rights.
pub(crate) fn permission_on(
    KeyRange { start, end }: KeyRange,
    rights: Rights,
) -> Option<Permission> {
    let range_end = match end.strip_prefix(&start[..]) {
        Some(b"\0") => Vec::new(),
        _ if end.is_empty() => EDGE.to_vec(),
        _ => end,
    };
    let key = if start.is_empty() { EDGE.to_vec() } else { start };
    let perm_type = RIGHTS.iter().position(|known| *known == rights)? as i32;
    Some(Permission { perm_type, key: key.into(), range_end: range_end.into() })
}

pub(crate) async fn add(call: &Call, request: NameRequest) -> Result<HeaderResponse, Status> {
    change(call, request.name, RoleStep::Add).await
}

pub(crate) async fn delete(call: &Call, request: RoleRequest) -> Result<HeaderResponse, Status> {
    change(call, request.role, RoleStep::Delete).await
}

pub(crate) async fn assign(
    call: &Call,
    request: UserGrantRoleRequest,
) -> Result<HeaderResponse, Status> {
    change(call, request.role, RoleStep::Assign(existing(call, request.user)?)).await
}

pub(crate) async fn unassign(
    call: &Call,
    request: UserRevokeRoleRequest,
) -> Result<HeaderResponse, Status> {
    if request.role == ADMIN_ROLE {
        users::protect_root(call, &request.name)?;
    }
    change(call, request.role, RoleStep::Unassign(existing(call, request.name)?)).await
}

pub(crate) async fn grant(
    call: &Call,
    request: RoleGrantPermissionRequest,
) -> Result<HeaderResponse, Status> {
    call.require_admin()?;
    let Permission { perm_type, key, range_end } = request.perm.ok_or(Status::NO_PERMISSION)?;
    let rights = RIGHTS
        .get(perm_type as usize)
        .ok_or_else(|| Status::own(Code::InvalidArgument, "unknown type of permission"))?;
    if is_invalid(&key, &range_end) {
        return Err(Status::BAD_AUTH_CHANGE);
    }
    change(call, request.name, RoleStep::Permit(range(&key, &range_end), *rights)).await
}

pub(crate) async fn revoke(
    call: &Call,
    request: RoleRevokePermissionRequest,
) -> Result<HeaderResponse, Status> {
    let RoleRevokePermissionRequest { role, key, range_end } = request;
    if is_invalid(&key, &range_end) {
        // No role has this permission, and no change can name it.
        call.require_admin()?;
        let UserList { roles, .. } = users::current(call).await?;
        let exists = roles.contains_key(&role);
        return Err(if exists { Status::PERMISSION_NOT_GRANTED } else { Status::ROLE_NOT_FOUND });
    }
    change(call, role, RoleStep::Permit(range(&key, &range_end), Rights::default())).await
}

pub(crate) async fn get(call: &Call, request: RoleRequest) -> Result<RoleGetResponse, Status> {
    let UserList { roles, users, .. } = users::current(call).await?;
    users::require_admin_or(call, &users, |own| own.roles.contains(&request.role))?;
    let role = roles.get(&request.role).ok_or(Status::ROLE_NOT_FOUND)?;
    let perm = permissions(role);
    Ok(RoleGetResponse { header: call.last_header(), perm })
}

pub(crate) async fn list(call: &Call, _: Empty) -> Result<RolesResponse, Status> {
    call.catch_up().await?;
    let UserList { roles, .. } = users::describe(call).await?;
    let roles = roles.into_keys().collect();
    Ok(RolesResponse { header: call.last_header(), roles })
}
