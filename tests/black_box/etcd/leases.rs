//! The ids, renewals, and expiry of leases.
