//! Large and sorted ranges, and large revisions in watches.
