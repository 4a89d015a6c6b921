//! [`RefusedClients`]: refused certificates, logins, and requests, counted by user and cause.
//!
//! Invariants:
//! - There are at most [`MAX_ENTRIES`] entries. A name that no login has proved is chosen by the
//!   client, so such entries are dropped first.
//! - A name that may be a token is not kept, because a client may have swapped the two.

use beachdb_base::Nanos;
use beachdb_tls::{CertificateFault, SessionError};
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::io;
use std::net::SocketAddr;

const MAX_ENTRIES: usize = 128;
/// The length of a token from `beachctl`.
const TOKEN_BYTES: usize = 64;

/// Why a client was refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cause {
    /// The TLS handshake has failed because of its certificate.
    Certificate(CertificateFault),
    /// No user with a token has this name.
    UnknownUser,
    /// The user has another token.
    WrongToken,
    /// It has sent a request without a login.
    NoLogin,
    /// Its user was deleted, or got a new token, while the connection was open.
    LoginEnded,
    /// Its user lacks a right.
    NoRight,
}

impl Cause {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Certificate(CertificateFault::Missing) => "no_certificate",
            Self::Certificate(CertificateFault::Expired) => "certificate_expired",
            Self::Certificate(CertificateFault::NotValidYet) => "certificate_not_valid_yet",
            Self::Certificate(CertificateFault::Untrusted) => "certificate_untrusted",
            Self::UnknownUser => "unknown_user",
            Self::WrongToken => "wrong_token",
            Self::NoLogin => "no_login",
            Self::LoginEnded => "login_ended",
            Self::NoRight => "no_right",
        }
    }

    const fn names_a_real_user(self) -> bool {
        matches!(self, Self::WrongToken | Self::LoginEnded | Self::NoRight)
    }
}

/// The error of TLS that has caused a failed read, if any.
pub fn session_error(error: &io::Error) -> Option<&SessionError> {
    error.get_ref()?.downcast_ref()
}

#[derive(Debug)]
struct Entry {
    user: Option<Box<str>>,
    cause: Cause,
    count: u64,
    last_at: Nanos,
    last_client: SocketAddr,
}

/// The recent refusals, with one entry for each user and cause.
#[derive(Debug, Default)]
pub struct RefusedClients(Vec<Entry>);

impl RefusedClients {
    /// Counts a refusal. For a certificate, `user` is its first name.
    pub fn note(&mut self, now: Nanos, client: SocketAddr, user: Option<&str>, cause: Cause) {
        let is_plain = |name: &&str| {
            name.len() < TOKEN_BYTES && name.bytes().all(|byte| byte.is_ascii_graphic())
        };
        let user = user.filter(|name| cause.names_a_real_user() || is_plain(name));
        if let Some(same) =
            self.0.iter_mut().find(|entry| entry.cause == cause && entry.user.as_deref() == user)
        {
            same.count += 1;
            same.last_at = now;
            same.last_client = client;
            return;
        }
        let entry =
            Entry { user: user.map(Box::from), cause, count: 1, last_at: now, last_client: client };
        let is_full = self.0.len() == MAX_ENTRIES;
        let worth = |entry: &&mut Entry| {
            (entry.cause.names_a_real_user(), entry.cause != Cause::UnknownUser, entry.last_at)
        };
        match self.0.iter_mut().filter(|_| is_full).min_by_key(worth) {
            Some(least) => *least = entry,
            None => self.0.push(entry),
        }
    }

    /// All entries, the most recent one first.
    pub fn json(&self, now: Nanos) -> Vec<Value> {
        let mut entries: Vec<&Entry> = self.0.iter().collect();
        entries.sort_by_key(|entry| Reverse(entry.last_at));
        let json = |entry: &Entry| {
            let last = (entry.last_at, entry.last_client);
            refusal_json(now, entry.user.as_deref(), entry.cause.name(), entry.count, last)
        };
        entries.into_iter().map(json).collect()
    }
}

/// One [`Refusal`](beachdb_proto::documents::Refusal) in the list of clients.
pub(crate) fn refusal_json(
    now: Nanos,
    user: Option<&str>,
    cause: &str,
    count: u64,
    (last_at, last_client): (Nanos, SocketAddr),
) -> Value {
    json!({
        "user": user, "cause": cause, "count": count,
        "last_ms_ago": now.since(last_at) / 1_000_000, "last_client": last_client.to_string(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invented_names_neither_displace_real_users_nor_show_tokens() {
        let mut refused = RefusedClients::default();
        let client = "10.0.0.9:5000".parse().unwrap();
        for _ in 0..2 {
            refused.note(Nanos(0), client, Some("app"), Cause::WrongToken);
        }
        for n in 1..1_000 {
            refused.note(Nanos(n), client, Some(&format!("guess{n}")), Cause::UnknownUser);
        }
        for name in ["a".repeat(TOKEN_BYTES), "\x1b[2J".to_owned()] {
            refused.note(Nanos(2_000), client, Some(&name), Cause::UnknownUser);
        }
        let entries = refused.json(Nanos(3_000));
        let shown = |at: usize| (entries[at]["user"].as_str(), entries[at]["count"].as_u64());
        assert_eq!(entries.len(), MAX_ENTRIES);
        assert_eq!(
            [0, 1, MAX_ENTRIES - 1].map(shown),
            [(None, Some(2)), (Some("guess999"), Some(1)), (Some("app"), Some(2))]
        );
    }
}
