//! init: founds a cluster on nodes that wait with `--join`.
//!
//! The command surveys all nodes, and asks the one with the lowest number to found the cluster.
//! That node adds the others by itself. So a repeated command only has to wait for them.
#![allow(clippy::disallowed_methods, reason = "a tool times itself")]

use super::users::{check_login_name, new_token};
use crate::cli::args::Init;
use crate::cluster::session::Session;
use crate::text::output::{Failure, Output};
use beachdb_base::ClusterUid;
use beachdb_base::access::{AccessChange, User};
use beachdb_client::ClientTls;
use beachdb_client::{SurveyError, survey};
use beachdb_env::os::pause;
use beachdb_proto::{Founding, Survey, SurveyReply};
use beachdb_tls::NODE_NAME;
use serde_json::json;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::time::{Duration, Instant};

pub(super) const DEFAULT_ADMIN: &str = "admin";
const POLL: Duration = Duration::from_millis(200);

/// The nodes of the command line.
struct Nodes {
    members: BTreeMap<u64, String>,
    tls: Option<ClientTls>,
    began: Instant,
    wait: Duration,
}

pub(crate) fn run(session: &Session, args: &Init) -> Result<(), Failure> {
    let nodes = Nodes::new(session, args)?;
    let replies = nodes.wait_until(|reply| !reply.is_listening && reply.state != "replaying");
    let replies =
        replies.map_err(|why| Failure::NotServed(format!("{why}; nothing was changed")))?;
    nodes.check(&replies).map_err(|why| Failure::Failed(format!("{why}; nothing was changed")))?;

    let is_new = replies[0].is_free;
    let needs_admin = nodes.tls.is_some() || replies.iter().any(|reply| reply.requires_login);
    let admin = args.admin.as_deref().or(needs_admin.then_some(DEFAULT_ADMIN)).filter(|_| is_new);
    let has_token = admin.is_some() && !replies.iter().all(|reply| reply.has_certificate_logins);
    if is_new {
        nodes.found(admin.map(|name| first_admin(session.out, name, has_token)).transpose()?)?;
    }

    let replies = nodes.wait_until(|reply| {
        reply.state == "serving" && reply.voters.iter().eq(nodes.members.keys())
    });
    let replies = replies.map_err(|why| {
        let first = if has_token { "copy the token to a safe place, and " } else { "" };
        Failure::Partial(format!("{why}; the cluster may be formed, so {first}repeat this command"))
    })?;
    let (uid, members) = (ClusterUid(replies[0].uid).to_string(), replies.len());
    let verb = if is_new { "is formed" } else { "already existed" };
    let document = json!({"uid": uid, "members": members, "founded": is_new});
    let text = format!("OK cluster {uid} {verb}; voters: {members}");
    if has_token && !session.out.json {
        // A redirected stdout is then a valid token file.
        eprintln!("{text}");
        return Ok(());
    }
    Ok(session.out.line(&text, &document)?)
}

/// A token is printed before the founding, because the command may not survive until its end.
fn first_admin(out: Output, name: &str, has_token: bool) -> Result<Vec<u8>, Failure> {
    check_login_name(name)?;
    let (token, verifier) = new_token();
    let mut user =
        User { name: name.into(), admin: true, token: None, certificate: None, grants: [].into() };
    if has_token {
        user.token = Some(verifier);
    } else {
        user.certificate = Some(name.to_lowercase());
    }
    let change = AccessChange::Add(user).encode();
    AccessChange::decode(&change).map_err(|error| Failure::Usage(format!("--admin: {error}")))?;

    if has_token {
        crate::text::output::make_stdout_private()?;
        eprintln!("beachctl: the token of {name}, shown only once:");
        let printed = out.line(token.reveal(), &json!({"user": name, "token": token.reveal()}));
        printed.map_err(|e| Failure::Failed(format!("stdout: {e}; nothing was changed")))?;
    } else {
        eprintln!("beachctl: the admin logs in with a certificate for the name {name}");
    }
    Ok(change)
}

impl Nodes {
    fn new(session: &Session, args: &Init) -> Result<Self, Failure> {
        let members: BTreeMap<_, _> =
            args.members.iter().map(|member| (member.node, member.address.clone())).collect();
        if members.len() < args.members.len() {
            return Err(Failure::Usage("two members have the same number".into()));
        }

        let mut tls = session.global.tls.clone();
        if tls.tls_cert.is_some() {
            tls.tls_server_name.get_or_insert_with(|| NODE_NAME.to_owned());
        }
        let tls = tls.load().map_err(|error| Failure::Usage(error.to_string()))?;
        Ok(Self { members, tls, began: Instant::now(), wait: args.wait })
    }

    /// Surveys each node until its reply `is_done`.
    fn wait_until(
        &self,
        is_done: impl Fn(&SurveyReply) -> bool,
    ) -> Result<Vec<SurveyReply>, String> {
        const HINT: &str = "; init needs the peer port, and with TLS the certificate of a node";
        let reply_of = |(node, address): (&u64, &String)| loop {
            let (why, is_final) = match survey(address, self.tls.as_ref(), &Survey::default()) {
                Ok(reply) if is_done(&reply) => return Ok(reply),
                Ok(reply) => {
                    (format!("it is {:?}, with the voters {:?}", reply.state, reply.voters), false)
                }
                Err(SurveyError::NoReply(error)) if error.kind() == ErrorKind::InvalidData => {
                    (format!("{error}{HINT}"), true)
                }
                Err(error @ SurveyError::Refused(_)) => (format!("{error}{HINT}"), true),
                Err(error) => (error.to_string(), false),
            };
            if is_final || self.began.elapsed() >= self.wait {
                return Err(format!("node {node} at {address}: {why}"));
            }
            pause(POLL);
        };
        self.members.iter().map(reply_of).collect()
    }

    /// Accepts nodes that are all free, or that an earlier run with this list has begun to join.
    fn check(&self, replies: &[SurveyReply]) -> Result<(), String> {
        let first = &replies[0];
        let is_repeated = first.voters.union(&first.awaited).eq(self.members.keys());
        for ((node, address), reply) in self.members.iter().zip(replies) {
            let has_joined = is_repeated
                && (reply.uid == first.uid || reply.uid == 0 && first.awaited.contains(node));
            let may_join = reply.is_free && !first.voters.contains(node);
            let why = if reply.node != *node {
                format!("has --node-id {}", reply.node)
            } else if reply.cluster != first.cluster {
                format!("has --cluster-id {:?}, but another has {:?}", reply.cluster, first.cluster)
            } else if !may_join && !has_joined {
                "belongs to an existing cluster, or runs without --join. To change the members of \
                 a cluster, use beachctl member"
                    .to_owned()
            } else {
                continue;
            };
            return Err(format!("node {node} at {address} {why}"));
        }
        Ok(())
    }

    fn found(&self, admin: Option<Vec<u8>>) -> Result<(), Failure> {
        let (node, address) = self.members.first_key_value().expect("a member is required");
        let request = Survey {
            found: Some(Founding { members: self.members.clone(), admin }),
            ..Survey::default()
        };
        match survey(address, self.tls.as_ref(), &request) {
            // The node restarts in place of a reply.
            Ok(_) | Err(SurveyError::NoReply(_)) => Ok(()),
            Err(error) => {
                Err(Failure::Failed(format!("node {node}: {error}; nothing was changed")))
            }
        }
    }
}
