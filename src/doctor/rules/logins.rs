//! The rule about users who would lose their login in a move back to etcd.

use crate::survey::Survey;
use crate::{Finding, Level};

/// A finding names at most this many users.
const SHOWN_USERS: usize = 10;

/// It concerns only a cluster that replaces etcd: one with etcd's flags, or with a user of etcd.
pub(super) fn locked_out_of_etcd(survey: &Survey) -> Option<Finding> {
    let answer = survey.best()?;
    let all = answer.users.as_ref().filter(|users| users.required || users.required_here)?;
    let has_user_of_etcd = all.users.iter().any(|user| user.works_in_etcd == Some(true));
    let locked_out = all.users.iter().filter(|user| user.works_in_etcd == Some(false));
    let names: Vec<&str> = locked_out.map(|user| user.name.as_str()).collect();
    if names.is_empty() || !(answer.status.etcd_flags || has_user_of_etcd) {
        return None;
    }

    let mut seen = names[..names.len().min(SHOWN_USERS)].join(", ");
    if names.len() > SHOWN_USERS {
        seen += &format!(", and {} more", names.len() - SHOWN_USERS);
    }
    let what = "some users would be unable to log in after a move back to etcd";
    let todo = "if you plan to move back, set their passwords with etcdctl user passwd, then save a new etcd backup";
    Some(Finding::new("etcd_logins", Level::Note, &[], what, seen, todo))
}
