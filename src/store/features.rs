//! The features of the log. An entry uses one only if all members support it.

/// The feature of nodes that apply entries of kind REGISTER.
pub const FEATURE_SESSIONS: u64 = 1;
/// The feature of nodes that judge the conditions of a batch at apply.
pub const FEATURE_CONDITIONS: u64 = 2;
/// The feature of nodes that apply range deletes.
pub const FEATURE_RANGE_DELETES: u64 = 4;
/// The feature of nodes that apply changes of users, and ask who a client is.
pub const FEATURE_USERS: u64 = 16;
/// The feature of nodes that leave out sequence numbers where `beachd recover` or `restore` made a
/// new cluster.
pub const FEATURE_SEQ_STEP: u64 = 32;
/// The feature of nodes that apply transactions.
pub const FEATURE_TXNS: u64 = 64;
/// The feature of nodes that apply changes of the history floor.
pub const FEATURE_HISTORY: u64 = 128;
/// The feature of nodes that apply entries about leases, and transactions that use leases.
pub const FEATURE_LEASES: u64 = 256;
/// The feature of nodes that apply KEYS entries, and run several regions.
pub const FEATURE_REGIONS: u64 = 1_024;
/// The feature of nodes that apply changes of roles and alarms.
pub const FEATURE_ROLES: u64 = 2_048;
/// The feature of nodes that give users equal shares of the sessions.
pub const FEATURE_SESSION_SHARES: u64 = 4_096;
/// The feature of nodes that assign sequence numbers only to changes of keys.
pub const FEATURE_REVISIONS: u64 = 1 << 13;
/// The feature of nodes that store login tokens and slow password hashes.
pub const FEATURE_LOGIN_TOKENS: u64 = 1 << 14;
/// The feature of nodes that apply transactions of etcd's size, which may delete any number of
/// keys.
pub const FEATURE_LARGE_TXNS: u64 = 1 << 15;
/// The feature of nodes that derive the ids of leases from a random base.
pub const FEATURE_LEASE_IDS: u64 = 1 << 16;
/// The feature of nodes that read dense sstables, which a snapshot may contain.
pub const FEATURE_DENSE_TABLES: u64 = 1 << 18;
/// The feature of nodes that check passwords with bcrypt.
pub const FEATURE_BCRYPT: u64 = 1 << 19;
/// The feature of nodes that apply changes of the roster, and carry them out while they lead.
pub const FEATURE_ROSTER: u64 = 1 << 20;
/// The feature of nodes that take revisions and session ids from the first entry of a restored or
/// recovered cluster.
pub const FEATURE_NEW_HISTORY: u64 = 1 << 21;
/// The feature of nodes that record times and batches, and read sstables of format version 4.
pub const FEATURE_TIMELINE: u64 = 1 << 24;
/// Names of users and roles with spaces, or with characters outside ASCII.
pub const FEATURE_UNICODE_NAMES: u64 = 1 << 25;
/// A user may have more than 1,024 login tokens.
pub const FEATURE_MANY_LOGINS: u64 = 1 << 29;
/// The version of a plain put is its sequence number.
pub const FEATURE_PUT_VERSIONS: u64 = 1 << 33;
/// The small ranges of a marked batch get tombstones.
pub const FEATURE_TOMBSTONES: u64 = 1 << 34;
/// A lease without an owner is open only to the users who may write its keys.
pub const FEATURE_LEASE_RIGHTS: u64 = 1 << 35;

/// The features that begin together, with the first entry of a new cluster or with a later one
/// (`replica::new_rules` in the node).
pub const RULE_FEATURES: u64 = FEATURE_PUT_VERSIONS | FEATURE_TOMBSTONES | FEATURE_LEASE_RIGHTS;

/// The features that log entries and snapshots may need. A node that lacks one cannot be a member.
pub const LOG_FEATURES: u64 = FEATURE_SESSIONS
    | FEATURE_CONDITIONS
    | FEATURE_RANGE_DELETES
    | FEATURE_USERS
    | FEATURE_SEQ_STEP
    | FEATURE_TXNS
    | FEATURE_HISTORY
    | FEATURE_LEASES
    | FEATURE_REGIONS
    | FEATURE_ROLES
    | FEATURE_SESSION_SHARES
    | FEATURE_REVISIONS
    | FEATURE_LOGIN_TOKENS
    | FEATURE_LARGE_TXNS
    | FEATURE_LEASE_IDS
    | FEATURE_DENSE_TABLES
    | FEATURE_BCRYPT
    | FEATURE_ROSTER
    | FEATURE_NEW_HISTORY
    | FEATURE_TIMELINE
    | FEATURE_UNICODE_NAMES
    | FEATURE_MANY_LOGINS
    | RULE_FEATURES;
