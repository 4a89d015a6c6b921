//! user and auth: users, their rights, and whether authentication is required.
//!
//! This program creates each token, and sends only its verifier to the cluster. The token is
//! printed once and stored nowhere.

use crate::cli::args::{Auth, User, UserAdd, UserGrant};
use crate::cli::backslashes::Backslashes;
use crate::cluster::logins::{Differences, Logins, REPAIR, change_users, document};
use crate::cluster::regions::{discover, is_for_all};
use crate::cluster::session::Session;
use crate::text::output::{Failure, make_stdout_private, table};
use crate::text::{printable, readable};
use beachdb_base::LogIndex;
use beachdb_base::access::{self, AccessChange, Rights, Token, Verifier};
use beachdb_base::backup::BackupRead;
use beachdb_client::Effect;
use beachdb_env::Random;
use beachdb_env::os::OsRandom;
use beachdb_proto::documents::{self, RoleStatus};
use beachdb_proto::text;
use beachdb_proto::text::without_controls;
use beachdb_terminal::text::or_dash;
use serde_json::json;
use std::collections::BTreeMap;
use std::io::Write;

pub fn run(session: &mut Session, command: &User) -> Result<(), Failure> {
    match command {
        User::Add(add) => self::add(session, add),
        User::List => list(session),
        User::Delete(user) => {
            let index = change(session, &AccessChange::Delete(user.name.clone()))?;
            done(session, &user.name, index, "is deleted")
        }
        User::Grant(grant) => {
            let rights = rights(grant);
            let prefix = granted("PREFIX", &grant.prefix, grant.backslashes, grant.all_keys)?;
            let user = grant.name.clone();
            let index = change(session, &AccessChange::Grant { user, prefix, rights })?;
            let what = format!("may {} keys with this prefix", rights.name());
            done(session, &grant.name, index, &what)
        }
        User::Revoke(revoke) => {
            let prefix = revoke.backslashes.key("PREFIX", &revoke.prefix, false)?;
            check_granted(session, &revoke.name, &prefix)?;
            let (user, rights) = (revoke.name.clone(), Rights::default());
            let index = change(session, &AccessChange::Grant { user, prefix, rights })?;
            let left = left(session, &revoke.name);
            let what = format!("no longer has a grant on this prefix{left}");
            done(session, &revoke.name, index, &what)
        }
        User::Token(user) => {
            let (token, verifier) = new_token();
            let change = AccessChange::Token { user: user.name.clone(), token: verifier };
            give(session, &change, &token)
        }
    }
}

pub fn auth(session: &mut Session, command: &Auth) -> Result<(), Failure> {
    let on = match command {
        Auth::Status => return status(session),
        Auth::Enable => true,
        Auth::Disable => false,
    };
    let LogIndex(index) = change(session, &AccessChange::Require(on))?;
    let what =
        if on { "authentication is required" } else { "authentication is no longer required" };
    let document = json!({"required": on, "index": index});
    Ok(session.out.line(&format!("OK {what} (log index {index})"), &document)?)
}

fn change(session: &mut Session, change: &AccessChange) -> Result<LogIndex, Failure> {
    // What is over the limits is refused here, where the words are.
    AccessChange::decode(&change.encode()).map_err(|e| Failure::Usage(e.to_string()))?;
    change_users(session, change)
}

/// Refuses a name with which a user of the text protocol could not log in.
pub(super) fn check_login_name(name: &str) -> Result<(), Failure> {
    if name.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Ok(());
    }
    Err(Failure::Usage(format!("name {name:?}: expected printable ASCII without spaces")))
}

pub(super) fn new_token() -> (Token, Verifier) {
    let mut random = OsRandom::new();
    let token = Token::new(|| random.next_u64());
    let verifier = Verifier::new(&token, || random.next_u64());
    (token, verifier)
}

const fn rights(grant: &UserGrant) -> Rights {
    // The default is both.
    let both = !grant.read && !grant.write;
    Rights { read: grant.read || both, write: grant.write || both }
}

fn add(session: &mut Session, add: &UserAdd) -> Result<(), Failure> {
    check_login_name(&add.name)?;
    add.certificate.as_deref().map_or(Ok(()), check_login_name)?;
    let mut grants: BTreeMap<Vec<u8>, Rights> = BTreeMap::new();
    let read = |flag, prefix| granted(flag, prefix, add.backslashes, add.all_keys);
    for prefix in &add.read {
        grants.entry(read("--read", prefix)?).or_default().read = true;
    }
    for prefix in &add.write {
        grants.entry(read("--write", prefix)?).or_default().write = true;
    }
    if add.backup {
        for prefix in [Vec::new(), BackupRead::Begin.key()] {
            grants.entry(prefix).or_default().read = true;
        }
    }
    let (token, verifier) = new_token();
    let name = add.name.clone();
    let certificate = add.certificate.as_deref().map(str::to_lowercase);
    let verifier = certificate.is_none().then_some(verifier);
    let user = access::User { name, admin: add.admin, token: verifier, certificate, grants };
    let change = AccessChange::Add(user);
    if verifier.is_some() {
        return give(session, &change, &token);
    }
    let index = self::change(session, &change)?;
    done(session, &add.name, index, "is added, and authenticates by certificate")
}

/// Makes a change that gives a user this token. Only the token is printed to stdout, so that it can
/// be redirected to a file.
fn give(session: &mut Session, change: &AccessChange, token: &Token) -> Result<(), Failure> {
    make_stdout_private()?;
    let name = change.user();
    let outcome = self::change(session, change);
    let (index, what) = match &outcome {
        Ok(LogIndex(index)) => (Some(index), "shown only once"),
        // It may be the user's only valid token from now on.
        Err(Failure::Client(e)) if e.effect() == Effect::Unknown => {
            (None, "valid only if the change was applied")
        }
        Err(Failure::Partial(_)) => {
            (None, "valid only in the regions that have applied the change")
        }
        Err(_) => return outcome.map(drop),
    };
    if !session.out.json {
        eprintln!("beachctl: the token of {}, {what}:", without_controls(name));
    }
    let document = json!({"user": name, "index": index, "token": token.reveal()});
    if let Err(e) = session.out.line(token.reveal(), &document) {
        // This is the only copy, and the previous token may be invalid now.
        eprintln!("beachctl: cannot write to stdout: {e}; the token is {}", token.reveal());
        outcome?;
        return Err(Failure::Silent);
    }
    outcome.map(drop)
}

/// The prefix of a new grant. An unset variable of a script must not grant access to all keys.
fn granted(
    what: &str,
    prefix: &str,
    backslashes: Backslashes,
    allows_all: bool,
) -> Result<Vec<u8>, Failure> {
    if prefix.is_empty() && !allows_all {
        let why =
            "is empty, which would grant access to all keys. If you mean that, add --all-keys";
        return Err(Failure::Usage(format!("{what} {why}")));
    }
    backslashes.bound(what, prefix, false)
}

/// Refuses to revoke a grant that does not exist. The prefix is probably mistyped, and the user
/// would keep the access.
fn check_granted(session: &mut Session, name: &str, prefix: &[u8]) -> Result<(), Failure> {
    // After this read, the node has applied all acknowledged changes of users.
    session.client()?.txn().commit()?;
    let document = document(session)?;
    let shown = printable::escaped_text(name.into());
    // The cluster itself refuses an unknown user.
    let Some(user) = document.users.iter().find(|user| user.name == shown) else { return Ok(()) };
    let is_it = |grant: &documents::GrantStatus| {
        text::unescape(grant.prefix.as_bytes()).is_ok_and(|it| it == prefix)
    };
    if user.grants.iter().any(is_it) {
        return Ok(());
    }

    // An earlier revocation may have reached only some regions.
    if is_for_all(session)? {
        let map = discover(session)?;
        let differences = Differences::among(session, &map);
        if differences.users.contains(&shown) || !differences.unknown.is_empty() {
            return Ok(());
        }
    }
    let (prefix, left) = (readable::quote(prefix), left(session, name));
    Err(Failure::Failed(format!("nothing was revoked: {shown} has no grant on {prefix}{left}")))
}

/// What a user may still do, according to the connected node. Another grant may cover a revoked
/// prefix.
fn left(session: &mut Session, name: &str) -> String {
    let Ok(document) = document(session) else { return String::new() };
    let name = printable::escaped_text(name.into());
    let user = document.users.iter().find(|user| user.name == name);
    user.map_or_else(String::new, |user| match may(user) {
        may if may.is_empty() => ", and has no other grants".to_owned(),
        may => format!("; remaining grants: {may}"),
    })
}

fn done(
    session: &Session,
    name: &str,
    LogIndex(index): LogIndex,
    what: &str,
) -> Result<(), Failure> {
    let text = printable::escaped_text(format!("OK {name} {what} (log index {index})"));
    Ok(session.out.line(&text, &json!({"user": name, "index": index}))?)
}

/// What a user of the USERS document may do, for people; empty: nothing.
fn may(user: &documents::UserStatus) -> String {
    if user.admin {
        return "everything".to_owned();
    }
    let grants = user.grants.iter().map(|grant| {
        if grant.read
            && text::unescape(grant.prefix.as_bytes())
                .is_ok_and(|prefix| prefix == BackupRead::Begin.key())
        {
            return "download backups".to_owned();
        }
        let rights = Rights { read: grant.read, write: grant.write };
        format!("{} \"{}\"", rights.name(), readable::for_stdout(grant.prefix.clone()))
    });
    let roles = user.roles.iter().map(|role| format!("role {role}"));
    grants.chain(roles).collect::<Vec<_>>().join(", ")
}

fn list(session: &mut Session) -> Result<(), Failure> {
    let document = document(session)?;
    if session.out.json {
        writeln!(std::io::stdout(), "{}", document.json())?;
        return Ok(());
    }
    let mut rows = Vec::new();
    for user in &document.users {
        let ways = match (user.token, &user.certificate) {
            (true, None) => "token".to_owned(),
            (true, Some(name)) => format!("token, certificate {name}"),
            (false, name) => format!("certificate {}", or_dash(name.as_ref())),
        };
        let may = may(user);
        rows.push(vec![user.name.clone(), ways, if may.is_empty() { "-".into() } else { may }]);
    }
    table(&["USER", "LOGS IN BY", "MAY"], rows)?;
    if document.roles.is_empty() {
        return Ok(());
    }
    let rows = document.roles.iter().map(|role| vec![role.name.clone(), role_may(role)]);
    writeln!(std::io::stdout())?;
    Ok(table(&["ROLE", "MAY"], rows.collect())?)
}

/// The permissions of a role of the USERS document, for people.
fn role_may(role: &RoleStatus) -> String {
    let permissions = role.permissions.iter().map(|permission| {
        let rights = Rights { read: permission.read, write: permission.write }.name();
        match (&permission.start, &permission.end) {
            (start, end) if end.is_empty() => format!("{rights} from \"{start}\""),
            (start, end) if *end == format!("{start}\\x00") => format!("{rights} key \"{start}\""),
            (start, end) => format!("{rights} from \"{start}\" to \"{end}\""),
        }
    });
    let may = permissions.collect::<Vec<_>>().join(", ");
    if may.is_empty() { "-".into() } else { may }
}

/// Whether the cluster has regions, but lists them only after a login.
fn lacks_map(session: &mut Session) -> Result<bool, Failure> {
    let client = session.client()?;
    let has_regions = client.server().is_some_and(|hello| hello.region().is_some());
    Ok(has_regions && client.regions().is_err())
}

fn status(session: &mut Session) -> Result<(), Failure> {
    let Logins { required, required_here: here, .. } = Logins::of(session)?;
    let mut differences = Differences::default();
    if is_for_all(session)? {
        let map = discover(session)?;
        differences = Differences::among(session, &map);
    } else if session.global.region.is_none() && lacks_map(session)? {
        differences.unknown.push("the other regions were not compared; log in to do so".into());
    }
    if let Some(open) = differences.of_logins() {
        return Err(Failure::Failed(format!("{open}; run auth enable or auth disable again")));
    }
    let text = match (required, here) {
        (true, true) => "on: authentication is required",
        (true, false) => "on, but this node was started with --auth off and does not require it",
        (false, true) => "off, but this node was started with --auth on and requires it",
        (false, false) => "off: authentication is not required",
    };
    session.out.line(text, &json!({"required": required, "required_here": here}))?;
    if let Some(users) = differences.of_users() {
        return Err(Failure::Failed(format!("{users}; {REPAIR}")));
    }
    match &differences.unknown[..] {
        [] => Ok(()),
        unknown => Err(Failure::NotServed(unknown.join("\nbeachctl: "))),
    }
}
