//! Large deletes and transactions.
