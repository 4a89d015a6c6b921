//! The connections to the cluster, and requests to all of its nodes or regions.

pub(crate) mod answers;
pub(crate) mod collect;
pub(crate) mod logins;
pub(crate) mod look;
pub(crate) mod queries;
pub(crate) mod regions;
pub(crate) mod session;
