//! [`AccessRefusal`]: why a change of access is not applied. Its text is the message of the reply.

use crate::limits::{
    MAX_ALARMS, MAX_GRANTS, MAX_PERMISSIONS, MAX_ROLES, MAX_USER_ROLES, MAX_USERS,
};

/// The reason why a change of access is refused. No part of the change is applied.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each variant has its message")]
pub enum AccessRefusal {
    #[error("a user with this name already exists")]
    UserExists,
    #[error("there is no user with this name")]
    NoUser,
    #[error("another user already has this certificate name")]
    CertificateTaken,
    #[error("the cluster already has {MAX_USERS} users, which is the maximum")]
    TooManyUsers,
    #[error("the user already has permissions on {MAX_GRANTS} prefixes, which is the maximum")]
    TooManyGrants,
    #[error(
        "this user is the last admin, and the cluster requires authentication: add another admin first"
    )]
    LastAdmin,
    #[error("no admin could log in: add one first")]
    NoAdmin,
    #[error("this admin has no token, and might be unable to log in")]
    NoToken,
    #[error("a role with this name already exists")]
    RoleExists,
    #[error("there is no role with this name")]
    NoRole,
    #[error("the user does not have this role")]
    RoleNotAssigned,
    #[error("the role has no permission on this range")]
    NoPermission,
    #[error("the cluster already has {MAX_ROLES} roles, which is the maximum")]
    TooManyRoles,
    #[error("the user already has {MAX_USER_ROLES} roles, which is the maximum")]
    TooManyUserRoles,
    #[error("the roles already have {MAX_PERMISSIONS} permissions in total, which is the maximum")]
    TooManyPermissions,
    #[error("{MAX_ALARMS} alarms are already raised, which is the maximum")]
    TooManyAlarms,
}
