//! The cluster's rows about itself: its alarms, its regions, and the names of its members.

pub mod alarms;
pub mod regions;
pub mod roster;
