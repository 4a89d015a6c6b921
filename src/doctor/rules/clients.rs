//! The rules about clients: those that are refused, and a user who takes most of a node.

use super::syncs;
use crate::survey::{Answer, Survey, grouped, time};
use crate::{Finding, Level, new_cluster};
use beachdb_base::shell::shell_word;
use beachdb_base::trace::Stage;
use beachdb_proto::documents::{Load, Refusal};
use beachdb_terminal::text::size;
use std::collections::BTreeMap;

/// Older refusals are not reported.
const RECENT_MS: u64 = 5 * 60 * 1_000;
/// Most findings about refusals. A client that guesses names causes many.
const MAX_REFUSALS: usize = 5;
/// A user with this traffic per second, or with this memory, is reported even if no harm is seen.
const HEAVY_BYTES: u64 = 16 << 20;
/// On an overloaded node, a user is reported from this many requests per second.
const BUSY_REQUESTS: u64 = 1_000;
/// Other users notice a load under which a tenth of the replies take this long.
const SLOW_REPLY_NS: u64 = 250_000_000;

/// What a cause of a refusal means, and its remedy.
fn explain(cause: &str, user: &str) -> (&'static str, String) {
    match cause {
        "certificate_expired" => ("its certificate has expired", "issue a new certificate for this client, and restart the client with it".into()),
        "certificate_not_valid_yet" => ("its certificate is not valid yet", "compare the clock of the node with that of the CA".into()),
        "certificate_untrusted" => (
            "the node does not trust its certificate",
            "give the client a certificate with the usage clientAuth, signed by a CA in the node's --tls-client-ca, and not revoked".into(),
        ),
        "no_certificate" => ("it has sent no certificate", "give the client one (beachctl --tls-cert and --tls-key)".into()),
        "login_ended" => ("its user was deleted, or got a new token", "restart the client with the current token, or stop it".into()),
        "wrong_token" => (
            "its token is wrong, or was replaced",
            format!("give the client the current token of this user. If that is lost, run beachctl user token {user}, and give all its clients the new one"),
        ),
        "unknown_user" => ("no user with a token has this name", "correct the name in the client, or add the user (beachctl user add)".into()),
        "no_login" => ("it does not log in", "give the client a user and a token (beachctl --user and --token-file), or add a user for its certificate".into()),
        "no_right" => (
            "its user lacks a right",
            format!("the client's error message names the missing right. To allow access to a prefix, run beachctl user grant {user} PREFIX with --read or --write"),
        ),
        _ => ("this version of beachctl does not know the cause", "run beachctl clients".into()),
    }
}

/// Recent refusals on all nodes, by user and cause, the most frequent first.
pub(super) fn refused_clients(survey: &Survey) -> Vec<Finding> {
    let mut groups = BTreeMap::<(&str, Option<&str>), Vec<(u64, &Refusal)>>::new();
    for (node, answer) in survey.answers() {
        let refusals = answer.clients.iter().flat_map(|clients| &clients.refused);
        for entry in refusals.filter(|entry| entry.last_ms_ago <= RECENT_MS) {
            let group = (entry.cause.as_str(), entry.user.as_deref());
            groups.entry(group).or_default().push((node, entry));
        }
    }
    let count =
        |entries: &[(u64, &Refusal)]| entries.iter().map(|(_, entry)| entry.count).sum::<u64>();
    let mut groups: Vec<_> = groups.into_iter().collect();
    // A client that guesses names must not hide the others.
    groups.sort_by_key(|((cause, _), entries)| {
        (*cause == "unknown_user", std::cmp::Reverse(count(entries)))
    });
    let others = match groups.len().saturating_sub(MAX_REFUSALS) {
        0 => String::new(),
        more => format!("; beachctl clients lists {more} more names and causes"),
    };
    let found = groups.into_iter().take(MAX_REFUSALS).filter_map(|((cause, user), entries)| {
        let (_, last) = entries.iter().min_by_key(|(_, entry)| entry.last_ms_ago)?;
        let (why, todo) = explain(cause, &user.map_or_else(|| "NAME".to_owned(), shell_word));
        let who = user
            .map_or_else(|| "a client".to_owned(), |user| format!("a client with the name {user}"));
        let ago = time(last.last_ms_ago * 1_000_000);
        let from = &last.last_client;
        let seen = format!(
            "refusals: {}; counted since the nodes started; the last one {ago} ago, from {from}{others}",
            grouped(count(&entries))
        );
        let nodes: Vec<u64> = entries.iter().map(|(node, _)| *node).collect();
        let what = format!("{who} is refused: {why}");
        Some(Finding::new("refused_client", Level::Soon, &nodes, what, seen, todo))
    });
    found.collect()
}

/// The effect of a limit that a crowd can reach, with its level and its remedy.
fn explain_limit(limit: &str) -> Option<(Level, &'static str, &'static str)> {
    const MORE_MEMORY: &str =
        "if this recurs, raise request-memory, and restart the nodes one by one";
    Some(match limit {
        "connections" => (
            Level::Soon,
            "it has refused or replaced connections",
            "if these clients are intended, raise max-connections and the open-file limit",
        ),
        "http2_connections" => (Level::Soon, "it has closed HTTP/2 connections", MORE_MEMORY),
        "connection_memory" => (
            Level::Soon,
            "it has refused or closed connections for lack of memory",
            "if these clients are intended, give the nodes more memory, and restart them one by one",
        ),
        "request_memory" => (Level::Soon, "it has refused large requests", MORE_MEMORY),
        "reply_memory" => (Level::Soon, "it has refused large results", MORE_MEMORY),
        "reply_wait" => (Level::Note, "large reads have waited for memory", MORE_MEMORY),
        "slow_reader" => (
            Level::Note,
            "it has disconnected clients that stopped reading",
            "check whether that client is paused or overloaded. With more request-memory and a longer frame-timeout, the node waits longer",
        ),
        _ => return None,
    })
}

/// The limits that the clients of each node have reached recently.
pub(super) fn crowds(survey: &Survey) -> Vec<Finding> {
    let mut found = Vec::new();
    for (node, answer) in survey.answers() {
        let Some(clients) = &answer.clients else { continue };
        let Some(largest) = clients.users.iter().max_by_key(|load| load.connections) else {
            continue;
        };
        let who = match &largest.user {
            Some(user) => format!("of user {user}"),
            None => "without a login".to_owned(),
        };

        for hits in clients.limits.iter().filter(|hits| hits.last_ms_ago <= RECENT_MS) {
            let Some((level, effect, todo)) = explain_limit(&hits.cause) else { continue };
            let seen = format!(
                "hits of {}: {} since the node started; the last one {} ago, by {}; the largest group now: {} connections {who}",
                hits.cause,
                grouped(hits.count),
                time(hits.last_ms_ago * 1_000_000),
                hits.last_client,
                grouped(largest.connections)
            );
            let what = format!("a crowd of clients has reached a limit of node {node}: {effect}");
            found.push(Finding::new("crowd", level, &[node], what, seen, todo));
        }
    }
    found
}

/// Nodes that refuse beachctl itself, unless `new_cluster` reports them.
pub(super) fn refused_operator(_: &Survey, node: u64, answer: &Answer) -> Option<Finding> {
    let refusal = answer.refusal.as_ref().filter(|_| new_cluster::age(&answer.status).is_none())?;
    let what = format!(
        "node {node} refuses beachctl's login or --cluster, but replies if both are left out"
    );
    let todo = "check --user, --token-file, and --cluster. If they are right, check the --data-dir of the node, and erase nothing";
    Some(Finding::new("refused_login", Level::Now, &[node], what, refusal, todo))
}

/// Refusals whose details only an admin may see.
pub(super) fn refused_logins(survey: &Survey, node: u64, answer: &Answer) -> Option<Finding> {
    let failed = answer.replies("AUTH", "AUTH_FAILED");
    if answer.clients.is_some() || survey.seconds <= 0.0 || failed == 0 {
        return None;
    }
    let what = format!("node {node} refuses logins");
    let seen = format!("{failed} in {:.1} s", survey.seconds);
    let todo = "run doctor as an admin to see the users and causes";
    Some(Finding::new("refused_client", Level::Soon, &[node], what, seen, todo))
}

fn traffic(load: &Load) -> u64 {
    load.received_bytes_per_s + load.sent_bytes_per_s
}

/// The user who has more than half of a node's traffic, memory, or requests, if that is much.
fn heaviest(answer: &Answer) -> Option<&Load> {
    let most = |measure: fn(&Load) -> u64, least: u64| {
        let users = answer.clients.as_ref()?.users.iter();
        let total: u64 = users.clone().map(measure).sum();
        users
            .max_by_key(|user| measure(user))
            .filter(|user| measure(user) >= least && 2 * measure(user) > total)
    };
    let is_overloaded = super::refuses(answer).is_some() && !syncs::is_disk_urgent(answer);
    most(traffic, HEAVY_BYTES)
        .or_else(|| most(|load| load.memory_bytes, HEAVY_BYTES))
        .or_else(|| most(|load| load.requests_per_s, BUSY_REQUESTS).filter(|_| is_overloaded))
}

/// Whether one user sends so much to a node that even healthy disks may be slow.
pub(super) fn is_flooded(survey: &Survey) -> bool {
    let mut heavy = survey.answers().filter_map(|(_, answer)| heaviest(answer));
    heavy.any(|load| load.received_bytes_per_s + load.memory_bytes >= HEAVY_BYTES)
}

fn is_slow(answer: &Answer) -> bool {
    syncs::slow_large_sync(answer).is_some()
        || answer.stage(Stage::Total).quantile(0.9).is_some_and(|ns| ns >= SLOW_REPLY_NS)
}

/// One user causes most of the load of a node.
pub(super) fn heavy_user(survey: &Survey, node: u64, answer: &Answer) -> Option<Finding> {
    let load = heaviest(answer)?;
    let connections = &answer.clients.as_ref()?.connections;
    let address = &connections.iter().find(|one| one.load.user == load.user)?.client;
    let (level, harm) = match super::refuses(answer).filter(|_| survey.seconds > 0.0) {
        Some((busy, all)) => (super::level_of_refusals(busy, all), ", which refuses requests"),
        None if is_slow(answer) => (Level::Soon, ", whose replies are slow"),
        None => (Level::Note, ""),
    };
    // The user may have connections to the other nodes, too.
    let endpoints: Vec<&str> = survey.answers().map(|(node, _)| survey.endpoint(node)).collect();
    let kill = format!("beachctl --endpoints {} clients kill", endpoints.join(","));
    let (who, stop) = match &load.user {
        Some(user) => {
            let word = shell_word(user);
            let stop = format!(
                "As a last resort, lock out all clients of this user: run beachctl user token {word} (if it logs in with a certificate, delete the user instead), and then {kill} --of-user {word}"
            );
            (format!("user {user} causes"), stop)
        }
        None => (
            "clients without a login cause".to_owned(),
            format!(
                "Without logins, a client can always connect again. To disconnect the heaviest one, run {kill} {address}"
            ),
        ),
    };

    let seen = format!(
        "{} connections with {} requests/s, {}/s in, {}/s out, and {} of memory; the heaviest is {address}",
        grouped(load.connections),
        grouped(load.requests_per_s),
        size(load.received_bytes_per_s),
        size(load.sent_bytes_per_s),
        size(load.memory_bytes),
    );
    let todo = format!(
        "if this load is not intended, slow down or stop the program; beachctl clients lists its connections. {stop}"
    );
    let what = format!("{who} most of the load on node {node}{harm}");
    Some(Finding::new("heavy_user", level, &[node], what, seen, todo))
}
