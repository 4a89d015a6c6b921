//! [`RoleChange`]: a change of roles. A *role* is a named set of permissions on key ranges, which
//! users can share.
//!
//! Layout: `proto-spec/batch.md`, *Roles*. In every kind, a flags byte of 0 means a removal.

use super::{AccessError, FIXED_BYTES, Rights, VERSION, array, bad, name, short, take};
use crate::limits::{MAX_PERMISSION_BOUND_BYTES, MAX_USER_NAME_BYTES};
use crate::reader::Reader;
use crate::region::KeyRange;
use std::fmt;

pub(super) const ROLE: u8 = 7;
const PERMIT: u8 = 8;
pub(super) const ASSIGN: u8 = 9;
/// The role of the admins. It can be assigned even if it was never added.
pub const ADMIN_ROLE: &str = "root";

/// A change of one role: its existence, a permission, or an assignment to a user.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RoleChange {
    /// Its name: 1 to [`MAX_USER_NAME_BYTES`] bytes of UTF-8 without control characters.
    pub role: String,
    /// What changes.
    pub step: RoleStep,
}

/// What happens to a role.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RoleStep {
    /// It is added, without permissions.
    Add,
    /// It is deleted, and all users lose it.
    Delete,
    /// It has these rights on this range from now on. Without rights, the permission is removed.
    Permit(KeyRange, Rights),
    /// This user gets it.
    Assign(String),
    /// This user loses it.
    Unassign(String),
}

impl RoleChange {
    /// The user who gets or loses the role; empty for other changes.
    #[must_use]
    pub fn user(&self) -> &str {
        match &self.step {
            RoleStep::Assign(user) | RoleStep::Unassign(user) => user,
            RoleStep::Add | RoleStep::Delete | RoleStep::Permit(..) => "",
        }
    }

    /// Its bytes. The decoder refuses them if they exceed a limit.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let (kind, flags) = match &self.step {
            RoleStep::Add => (ROLE, 1),
            RoleStep::Delete => (ROLE, 0),
            RoleStep::Permit(_, rights) => (PERMIT, rights.to_byte()),
            RoleStep::Assign(_) => (ASSIGN, 1),
            RoleStep::Unassign(_) => (ASSIGN, 0),
        };
        let user = self.user();
        let mut out = vec![VERSION, kind, flags, u8::try_from(user.len()).unwrap_or(u8::MAX)];
        out.extend([short(self.role.len()), short(0)].as_flattened());
        out.extend(user.bytes().chain(self.role.bytes()));
        if let RoleStep::Permit(KeyRange { start, end }, _) = &self.step {
            for bound in [start, end] {
                out.extend(short(bound.len()).iter().chain(bound));
            }
        }
        out
    }

    /// Reads what follows the fixed part.
    pub(super) fn read(fixed: [u8; FIXED_BYTES], r: &mut Reader<'_>) -> Result<Self, AccessError> {
        let [_, kind, flags, user_len, high, low, zero @ ..] = fixed;
        let user_len = usize::from(user_len);
        let role_len = u16::from_be_bytes([high, low]).into();
        let names = 1..=MAX_USER_NAME_BYTES;
        if !names.contains(&role_len) {
            return Err(bad("length of the role's name", "1 to 64", role_len));
        }
        if if kind == ASSIGN { !names.contains(&user_len) } else { user_len != 0 } {
            return Err(bad("name length", "1 to 64, or 0 for a change without a user", user_len));
        }
        if zero != [0, 0] {
            return Err(bad("reserved bytes", "0", u16::from_be_bytes(zero).into()));
        }
        let user = name(r, user_len, "name")?;
        let role = name(r, role_len, "role")?;
        let step = match (kind, flags, Rights::of_byte(flags)) {
            (ROLE, 0, _) => RoleStep::Delete,
            (ROLE, 1, _) => RoleStep::Add,
            (ASSIGN, 0, _) => RoleStep::Unassign(user),
            (ASSIGN, 1, _) => RoleStep::Assign(user),
            (PERMIT, _, Some(rights)) => RoleStep::Permit(read_range(r)?, rights),
            _ => return Err(bad("flags", "those of the kind", flags.into())),
        };
        Ok(Self { role, step })
    }
}

fn read_range(r: &mut Reader<'_>) -> Result<KeyRange, AccessError> {
    let mut bound = || match usize::from(u16::from_be_bytes(array(r, "length of a key")?)) {
        len @ ..=MAX_PERMISSION_BOUND_BYTES => take(r, len, "key").map(<[u8]>::to_vec),
        len => Err(bad("length of a key", "at most 257", len)),
    };
    let start = bound()?;
    let end = bound()?;
    if !end.is_empty() && end <= start {
        return Err(bad("number of keys in the range", "at least 1", 0));
    }
    Ok(KeyRange { start, end })
}

impl fmt::Display for RoleChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let role = &self.role;
        match &self.step {
            RoleStep::Add => write!(f, "add role {role}"),
            RoleStep::Delete => write!(f, "delete role {role}"),
            RoleStep::Permit(KeyRange { start, end }, rights) => {
                let start = start.escape_ascii();
                let end = end.escape_ascii();
                write!(f, "permit role {role} {} from \"{start}\" to \"{end}\"", rights.name())
            }
            RoleStep::Assign(user) => write!(f, "assign role {role} to {user}"),
            RoleStep::Unassign(user) => write!(f, "remove role {role} from {user}"),
        }
    }
}
