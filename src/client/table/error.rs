//! [`TableError`]: why a call on a table has failed.

use crate::ClientError;
use beachdb_base::batch::BatchError;

/// Why a call on a table has failed. After [`TableError::Client`], the write may have been applied.
/// After any other error, nothing was written.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TableError {
    /// A request has failed.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// A name, a key, or a row of the call is not valid.
    #[error("{0}")]
    Invalid(String),
    /// The table has no description.
    #[error("table {table} does not exist")]
    NotFound {
        /// Its name.
        table: String,
    },
    /// The key of the description is in use.
    #[error(
        "the key {table}/ exists already, as the description of a table or as other data; nothing was written"
    )]
    Exists {
        /// Its name.
        table: String,
    },
    /// A new table would contain existing keys.
    #[error("the prefix {table}/ already has keys, such as {key}; nothing was written")]
    HasKeys {
        /// Its name.
        table: String,
        /// The first key, as text with escapes.
        key: String,
    },
    /// The key of the description holds something else.
    #[error("{table} is not a table, because the key {table}/ holds no description: {why}")]
    NotATable {
        /// Its name.
        table: String,
        /// What is wrong with the value.
        why: String,
    },
    /// A newer program has created the table.
    #[error(
        "table {table} has format {format}, which this version does not know: upgrade the client"
    )]
    UnknownFormat {
        /// Its name.
        table: String,
        /// The number in its description.
        format: u64,
    },
    /// A key under the table's prefix was written as something else.
    #[error("the key {key} is not a row: {why}")]
    NotARow {
        /// The key, as text with escapes.
        key: String,
        /// What is wrong with the key or its value.
        why: String,
    },
    /// An update has lost against other writes of its row until the timeout.
    #[error(
        "every attempt to update the row {key} conflicted with another client's write; nothing was written. Retry with a longer timeout"
    )]
    Contended {
        /// The key, as text with escapes.
        key: String,
    },
}

impl From<BatchError> for TableError {
    fn from(error: BatchError) -> Self {
        Self::Invalid(error.to_string())
    }
}
