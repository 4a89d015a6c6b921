//! The connections to the cluster, and requests to all of its nodes or regions.

pub(crate) mod answers;
pub(crate) mod collect;
pub(crate) mod logins;
pub(crate) mod queries;
pub(crate) mod region_state;
pub(crate) mod regions;
pub(crate) mod session;
