//! [`Alarms`]: the alarms that clients have raised through etcd's API. While there is one, the
//! cluster refuses new data.
//!
//! Each alarm is one row. `proto-spec/batch.md` has the layout.

use crate::apply::row_name;
use crate::session::RowError;
use beachdb_base::InternalOp;
use beachdb_base::access::AccessRefusal;
use beachdb_base::limits::MAX_ALARMS;
use std::collections::BTreeSet;

/// The byte after the reserved prefix in the key of an alarm.
pub const ALARM_ROWS: u8 = b'n';
const RAISED: &[u8] = &[1];

/// The members that have an alarm.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Alarms(BTreeSet<u64>);

impl Alarms {
    /// Takes one row; `member` is the rest of its key.
    pub fn take_row(&mut self, key: &[u8], member: &[u8], value: &[u8]) -> Result<(), RowError> {
        let member = member.try_into().ok().filter(|_| value == RAISED);
        let member = member
            .ok_or_else(|| RowError::new(key, "expected a member of 8 bytes, and the value 01"))?;
        self.0.insert(u64::from_be_bytes(member));
        Ok(())
    }

    /// Raises or clears the alarm of a member.
    pub fn change(
        &mut self,
        member: u64,
        on: bool,
        rows: &mut Vec<InternalOp>,
    ) -> Result<(), AccessRefusal> {
        match (on, self.0.contains(&member)) {
            (true, true) | (false, false) => {}
            (true, false) if self.0.len() >= MAX_ALARMS => {
                return Err(AccessRefusal::TooManyAlarms);
            }
            (true, false) => {
                self.0.insert(member);
                rows.push(InternalOp::put(&row_name(ALARM_ROWS, member), RAISED));
            }
            (false, true) => {
                self.0.remove(&member);
                rows.push(InternalOp::delete(&row_name(ALARM_ROWS, member)));
            }
        }
        Ok(())
    }

    /// Clears all of them.
    pub fn clear(&mut self, rows: &mut Vec<InternalOp>) {
        for member in std::mem::take(&mut self.0) {
            rows.push(InternalOp::delete(&row_name(ALARM_ROWS, member)));
        }
    }

    /// Whether there is any alarm.
    pub fn is_raised(&self) -> bool {
        !self.0.is_empty()
    }

    /// The members that they name.
    pub fn members(&self) -> Vec<u64> {
        self.0.iter().copied().collect()
    }
}
