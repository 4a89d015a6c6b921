//! Revisions and their history.
