//! Access control: users, their rights to read and write keys, and the changes of both.
//!
//! Layout: `proto-spec/batch.md`, *Users*. A client sends the same bytes that the log contains. An
//! *add* is also the value of the user's row.
//!
//! Invariants:
//! - Tokens are never stored, only the data that verifies them ([`Verifier`]). One fast hash is
//!   enough for a token of 256 random bits. A password that a person has chosen is first
//!   *stretched* with a slow hash ([`SlowSalt`]).
//! - Neither is ever shown: their `Debug` is a placeholder.
//! - Each change has exactly one encoding.

mod bcrypt;
mod entry;
#[cfg(feature = "full")]
mod hashing;
mod login;
mod refusal;
mod role;
mod roster;

pub use bcrypt::BcryptHash;
pub use entry::AccessEntry;
pub use login::{
    Account, AccountKey, COMMON_NAME, SEALED_TOKEN_S, SERVER_USER, TOKEN_IDLE_S, TOKEN_USE_STEP_S,
    TokenHash, TokenUse, common_name_mark,
};
pub use refusal::AccessRefusal;
pub use role::{ADMIN_ROLE, RoleChange, RoleStep};
pub use roster::{RosterChange, RosterStep};

use super::batch::{BATCH_HEADER_BYTES, BatchRef, Op, RESERVED_KEY_PREFIX, kind};
use crate::limits::{
    MAX_CERTIFICATE_NAME_BYTES, MAX_GRANT_PREFIX_BYTES, MAX_GRANTS, MAX_TOKEN_BYTES,
    MAX_USER_NAME_BYTES,
};
use crate::reader::Reader;
use byteorder::{BigEndian, ByteOrder};
use std::collections::BTreeMap;
use std::fmt;

const VERSION: u8 = 1;
const FIXED_BYTES: usize = 8;
const SALT_BYTES: usize = 16;
const HASH_BYTES: usize = 32;
/// The size of an encoded [`Verifier`].
pub const VERIFIER_BYTES: usize = SALT_BYTES + HASH_BYTES;
const ADD: u8 = 1;
const DELETE: u8 = 2;
const GRANT: u8 = 3;
const TOKEN: u8 = 4;
const REQUIRE: u8 = 5;
const SESSION: u8 = 6;
const REQUIRE_FOR: u8 = 10;
const ALARM: u8 = 11;
/// In an *add*, the user is an admin. In a *require*, logins are required.
const FLAG_ON: u8 = 0x01;
const FLAG_TOKEN: u8 = 0x02;
/// The placeholder that is printed instead of a secret.
pub const SECRET: &str = "<secret>";
/// The byte after [`RESERVED_KEY_PREFIX`] in the keys of users' rows; the name follows.
pub const USER_ROWS: u8 = b'u';
/// Bytes of the log index at the start of a user's row.
const ROW_INDEX_BYTES: usize = 8;

/// Bytes that no log, trace, or dump may show.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Secret<'a>(pub &'a [u8]);

impl fmt::Debug for Secret<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(SECRET)
    }
}

/// The secret with which a user logs in: 256 random bits as 64 hex digits.
#[derive(Clone, PartialEq, Eq)]
pub struct Token(String);

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(SECRET)
    }
}

impl Token {
    /// Creates a new token; `random` must be a generator that cannot be predicted.
    pub fn new(mut random: impl FnMut() -> u64) -> Self {
        Self((0..4).map(|_| format!("{:016x}", random())).collect())
    }

    /// Parses the text of a token file, ignoring surrounding whitespace. Returns `None` if it is
    /// not a token.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.trim();
        let sound = (1..=MAX_TOKEN_BYTES).contains(&text.len())
            && text.bytes().all(|b| b.is_ascii_graphic());
        sound.then(|| Self(text.to_owned()))
    }

    /// The token itself, to send it or to give it to its user.
    #[must_use]
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

/// The slow hash with which a password is stretched before it is checked, and its salt.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SlowSalt {
    /// Argon2id. The first bytes of the salt mark the verifier.
    Argon2([u8; SALT_BYTES]),
    /// bcrypt with this cost. etcd can check such a password, too.
    Bcrypt(u8, [u8; SALT_BYTES]),
}

impl SlowSalt {
    const MARK: &[u8] = b"argon2";

    /// etcd's default.
    const BCRYPT_COST: u8 = 10;
    /// bcrypt ignores the rest of a longer password.
    pub const BCRYPT_PASSWORD_BYTES: usize = 72;

    /// A new salt for bcrypt.
    #[must_use]
    pub const fn for_bcrypt(random: u128) -> Self {
        Self::Bcrypt(Self::BCRYPT_COST, random.to_be_bytes())
    }

    /// A new salt for Argon2id, with 80 of these random bits.
    #[must_use]
    pub fn new(random: u128) -> Self {
        let mut salt = random.to_be_bytes();
        salt[..Self::MARK.len()].copy_from_slice(Self::MARK);
        Self::Argon2(salt)
    }
}

/// A salted hash that verifies a token without revealing it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Verifier {
    salt: [u8; SALT_BYTES],
    hash: [u8; HASH_BYTES],
}

impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(SECRET)
    }
}

impl Verifier {
    /// A verifier that matches no existing token. Checking it takes as long as checking a real one.
    pub const NOBODY: Self = Self { salt: [0; SALT_BYTES], hash: [0; HASH_BYTES] };

    /// The salt with which a password must be stretched before [`Verifier::fits`]; `None` if the
    /// verifier is fast.
    #[must_use]
    pub fn slow_salt(&self) -> Option<SlowSalt> {
        match self.bcrypt() {
            Some(BcryptHash { cost, salt, .. }) => Some(SlowSalt::Bcrypt(cost, salt)),
            None => self.salt.starts_with(SlowSalt::MARK).then_some(SlowSalt::Argon2(self.salt)),
        }
    }
}

/// The rights to read and write keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Rights {
    /// The right to read keys and values, and to learn whether a key exists.
    pub read: bool,
    /// Set and delete them.
    pub write: bool,
}

impl Rights {
    /// `read`, `write`, `read and write`, or `nothing`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match (self.read, self.write) {
            (true, true) => "read and write",
            (true, false) => "read",
            (false, true) => "write",
            (false, false) => "nothing",
        }
    }

    const fn to_byte(self) -> u8 {
        self.read as u8 | (self.write as u8) << 1
    }

    const fn of_byte(byte: u8) -> Option<Self> {
        match byte {
            0..=3 => Some(Self { read: byte & 1 != 0, write: byte & 2 != 0 }),
            _ => None,
        }
    }
}

/// A user who may log in.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct User {
    /// 1 to [`MAX_USER_NAME_BYTES`] bytes of UTF-8 without control characters.
    pub name: String,
    /// He may do everything.
    pub admin: bool,
    /// The data that verifies the user's token.
    pub token: Option<Verifier>,
    /// A client with a certificate for this name is this user. It is a DNS name in lower case, at
    /// most `MAX_CERTIFICATE_NAME_BYTES`, or the user's [`common_name_mark`].
    pub certificate: Option<String>,
    /// The user's rights for the keys with each prefix. The rights of all matching prefixes add up.
    pub grants: BTreeMap<Vec<u8>, Rights>,
}

impl User {
    /// Whether etcd could check this user's login: a bcrypt hash, or else the common name.
    #[must_use]
    pub fn can_log_in_to_etcd(&self) -> bool {
        match self.token {
            Some(verifier) => verifier.bcrypt().is_some(),
            None => self.certificate == Some(common_name_mark(&self.name)),
        }
    }
}

/// A change of users or their permissions.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AccessChange {
    /// A new user, who has a token, a certificate, or both.
    Add(User),
    /// Deletes this user.
    Delete(String),
    /// Sets a user's rights on the keys with a prefix. Empty rights revoke the grant.
    Grant {
        /// The user.
        user: String,
        /// At most `MAX_GRANT_PREFIX_BYTES`; empty: all keys.
        prefix: Vec<u8>,
        /// The user's rights.
        rights: Rights,
    },
    /// Replaces a user's token. The old token becomes invalid.
    Token {
        /// The user.
        user: String,
        /// The verifier of the new token.
        token: Verifier,
    },
    /// Whether clients must log in.
    Require(bool),
    /// A session of this user begins; its id is the entry's index. A client can request it only
    /// with REGISTER.
    Session(String),
    /// A change of roles.
    Role(RoleChange),
    /// Clients must log in from now on, provided that this user is an admin with a token. The
    /// sender of this change needs no login.
    RequireFor(String),
    /// Raises or clears an alarm. While one is raised, no client may store new data.
    Alarm {
        /// The member that the alarm names, or any other number. It only distinguishes the alarms.
        member: u64,
        /// Whether the alarm is raised.
        on: bool,
    },
}

/// Why bytes are not a valid access change.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{field}: expected {expected}, found {found}")]
#[expect(missing_docs, reason = "the message describes the fields")]
pub struct AccessError {
    pub field: &'static str,
    pub expected: &'static str,
    pub found: u64,
}

const fn bad(field: &'static str, expected: &'static str, found: usize) -> AccessError {
    AccessError { field, expected, found: found as u64 }
}

/// A length of two bytes.
fn short(len: usize) -> [u8; 2] {
    u16::try_from(len).unwrap_or(u16::MAX).to_be_bytes()
}

fn take<'a>(r: &mut Reader<'a>, len: usize, field: &'static str) -> Result<&'a [u8], AccessError> {
    r.take(len).map_err(|_| bad(field, "more bytes", r.remaining()))
}

fn array<const N: usize>(r: &mut Reader<'_>, field: &'static str) -> Result<[u8; N], AccessError> {
    Ok(take(r, N, field)?.try_into().expect("it has this length"))
}

fn text(r: &mut Reader<'_>, len: usize, field: &'static str) -> Result<String, AccessError> {
    let bytes = take(r, len, field)?;
    match bytes.iter().position(|byte| !byte.is_ascii_graphic()) {
        None => Ok(bytes.iter().copied().map(char::from).collect()),
        Some(at) => Err(bad(field, "printable ASCII without spaces", bytes[at].into())),
    }
}

/// The name of a user or role. A control character in it could change an operator's terminal.
fn name(r: &mut Reader<'_>, len: usize, field: &'static str) -> Result<String, AccessError> {
    let invalid = |found| bad(field, "UTF-8 without control characters", found);
    let bytes = take(r, len, field)?;
    let name = str::from_utf8(bytes).map_err(|e| invalid(bytes[e.valid_up_to()].into()))?;
    match name.chars().find(|found| found.is_control()) {
        None => Ok(name.to_owned()),
        Some(found) => Err(invalid(found as usize)),
    }
}

fn read_grant(r: &mut Reader<'_>) -> Result<(Vec<u8>, Rights), AccessError> {
    let [rights, high, low] = array(r, "grant")?;
    let rights = Rights::of_byte(rights).ok_or(bad("rights", "0 to 3", rights.into()))?;
    let len = usize::from(u16::from_be_bytes([high, low]));
    if len > MAX_GRANT_PREFIX_BYTES {
        return Err(bad("prefix length", "at most 256", len));
    }
    Ok((take(r, len, "prefix")?.to_vec(), rights))
}

impl AccessChange {
    /// The user that it is about; empty if there is none.
    #[must_use]
    pub fn user(&self) -> &str {
        match self {
            Self::Add(user) => &user.name,
            Self::Delete(user)
            | Self::Session(user)
            | Self::RequireFor(user)
            | Self::Grant { user, .. }
            | Self::Token { user, .. } => user,
            Self::Role(change) => change.user(),
            Self::Require(_) | Self::Alarm { .. } => "",
        }
    }

    /// Whether a [`Verifier`] follows the user's name.
    #[must_use]
    pub const fn has_verifier(&self) -> bool {
        matches!(self, Self::Add(User { token: Some(_), .. }) | Self::Token { .. })
    }

    /// Encodes the change. Limits are not checked here, but by the decoder.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut flags = 0;
        let mut certificate = "";
        let mut token = None;
        let mut grants: Vec<(&[u8], Rights)> = Vec::new();
        let kind = match self {
            Self::Add(user) => {
                flags = if user.admin { FLAG_ON } else { 0 };
                flags |= if user.token.is_some() { FLAG_TOKEN } else { 0 };
                certificate = user.certificate.as_deref().unwrap_or_default();
                token = user.token;
                grants.extend(user.grants.iter().map(|(prefix, rights)| (&prefix[..], *rights)));
                ADD
            }
            Self::Delete(_) => DELETE,
            Self::Session(_) => SESSION,
            Self::Grant { prefix, rights, .. } => {
                grants.push((prefix, *rights));
                GRANT
            }
            Self::Token { token: new, .. } => {
                token = Some(*new);
                TOKEN
            }
            Self::Require(on) => {
                flags = u8::from(*on);
                REQUIRE
            }
            Self::Role(change) => return change.encode(),
            Self::RequireFor(_) => REQUIRE_FOR,
            Self::Alarm { on, .. } => {
                flags = u8::from(*on);
                ALARM
            }
        };
        let name = self.user();
        let mut out = vec![VERSION, kind, flags, u8::try_from(name.len()).unwrap_or(u8::MAX)];
        out.extend_from_slice(&short(certificate.len()));
        out.extend_from_slice(&short(grants.len()));
        out.extend_from_slice(name.as_bytes());
        if let Some(Verifier { salt, hash }) = token {
            out.extend_from_slice(&salt);
            out.extend_from_slice(&hash);
        }
        out.extend_from_slice(certificate.as_bytes());
        for (prefix, rights) in grants {
            out.push(rights.to_byte());
            out.extend_from_slice(&short(prefix.len()));
            out.extend_from_slice(prefix);
        }
        if let Self::Alarm { member, .. } = self {
            out.extend_from_slice(&member.to_be_bytes());
        }
        out
    }

    /// From its bytes.
    ///
    /// # Errors
    /// A field is not valid, or bytes follow the end.
    pub fn decode(bytes: &[u8]) -> Result<Self, AccessError> {
        let mut r = Reader::new(bytes);
        let fixed: [u8; FIXED_BYTES] = array(&mut r, "header")?;
        let change = match fixed {
            [VERSION, role::ROLE..=role::ASSIGN, ..] => {
                Self::Role(RoleChange::read(fixed, &mut r)?)
            }
            [VERSION, ..] => Self::read(fixed, &mut r)?,
            [version, ..] => return Err(bad("version", "1", version.into())),
        };
        match r.remaining() {
            0 => Ok(change),
            extra => Err(bad("length", "nothing after the end", extra)),
        }
    }

    /// Reads what follows the fixed part.
    fn read(fixed: [u8; FIXED_BYTES], r: &mut Reader<'_>) -> Result<Self, AccessError> {
        let [_, kind, flags, name_len, ..] = fixed;
        let certificate_len = usize::from(BigEndian::read_u16(&fixed[4..6]));
        let count = usize::from(BigEndian::read_u16(&fixed[6..8]));
        let (flags_max, names, certificate_max, grants) = match kind {
            ADD => (3, 1..=MAX_USER_NAME_BYTES, MAX_CERTIFICATE_NAME_BYTES, 0..=MAX_GRANTS),
            GRANT => (0, 1..=MAX_USER_NAME_BYTES, 0, 1..=1),
            DELETE | TOKEN | SESSION | REQUIRE_FOR => (0, 1..=MAX_USER_NAME_BYTES, 0, 0..=0),
            REQUIRE | ALARM => (1, 0..=0, 0, 0..=0),
            other => return Err(bad("kind", "1 to 12", other.into())),
        };
        if flags > flags_max {
            return Err(bad("flags", "those of the kind", flags.into()));
        }
        if !names.contains(&usize::from(name_len)) {
            let expected = "1 to 64, or 0 for a change without a user";
            return Err(bad("name length", expected, name_len.into()));
        }
        if certificate_len > certificate_max {
            let expected = "at most 255 for a new user, 0 for other changes";
            return Err(bad("certificate length", expected, certificate_len));
        }
        if !grants.contains(&count) {
            let expected = "at most 64 for a new user, 1 for a grant, 0 for other changes";
            return Err(bad("number of grants", expected, count));
        }
        let user = name(r, name_len.into(), "name")?;
        let has_token = kind == TOKEN || kind == ADD && flags & FLAG_TOKEN != 0;
        let token = if has_token {
            Some(Verifier { salt: array(r, "token")?, hash: array(r, "token")? })
        } else {
            None
        };
        let certificate = name(r, certificate_len, "certificate")?;
        if let Some(byte) = certificate.bytes().find(u8::is_ascii_uppercase) {
            return Err(bad("certificate", "a name in lower case", byte.into()));
        }
        let mut grants = BTreeMap::new();
        for _ in 0..count {
            let (prefix, rights) = read_grant(r)?;
            if kind == ADD && rights == Rights::default() {
                return Err(bad("rights", "1 to 3 of a new user", 0));
            }
            if grants.last_key_value().is_some_and(|(last, _)| *last >= prefix) {
                return Err(bad("grants", "ascending prefixes", grants.len()));
            }
            grants.insert(prefix, rights);
        }
        Ok(match (kind, token, grants.pop_first()) {
            (ADD, None, _) if certificate.is_empty() => {
                return Err(bad("a new user", "a token or a certificate", 0));
            }
            (ADD, token, first) => {
                grants.extend(first);
                let certificate = Some(certificate).filter(|name| !name.is_empty());
                let admin = flags & FLAG_ON != 0;
                Self::Add(User { name: user, admin, token, certificate, grants })
            }
            (DELETE, ..) => Self::Delete(user),
            (SESSION, ..) => Self::Session(user),
            (REQUIRE_FOR, ..) => Self::RequireFor(user),
            (ALARM, ..) => Self::Alarm {
                member: u64::from_be_bytes(array(r, "member")?),
                on: flags & FLAG_ON != 0,
            },
            (_, Some(token), _) => Self::Token { user, token },
            (_, _, Some((prefix, rights))) => Self::Grant { user, prefix, rights },
            _ => Self::Require(flags & FLAG_ON != 0),
        })
    }
}

/// Whether this entry of the log changes users. Sessions, login tokens, and the roster do not
/// count.
#[must_use]
pub fn changes_users(payload: &[u8]) -> bool {
    if payload.get(BATCH_HEADER_BYTES) != Some(&kind::ACCESS) {
        return false;
    }
    match BatchRef::parse(payload).map(|batch| batch.internal()) {
        Ok(Some(Op::Access(Secret(change)))) => {
            !matches!(change, [_, SESSION | login::TOKEN_USE | roster::ROSTER, ..])
        }
        _ => false,
    }
}

/// The text that a dump shows instead of the bytes of a user's row. Returns `None` for other rows.
#[must_use]
pub fn row_text(key: &[u8], value: &[u8]) -> Option<String> {
    let name = key.strip_prefix(RESERVED_KEY_PREFIX)?;
    name.strip_prefix(&[USER_ROWS])?;
    let Some((index, user)) = value.split_first_chunk::<ROW_INDEX_BYTES>() else {
        return Some(SECRET.to_owned());
    };
    Some(match AccessEntry::decode(user) {
        Ok(user) => format!("index {}: {user}", u64::from_be_bytes(*index)),
        Err(_) => SECRET.to_owned(),
    })
}

impl fmt::Display for AccessChange {
    /// In one line, without secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Add(User { name, admin, token, certificate, grants }) => {
                write!(f, "add {}{name}", if *admin { "admin " } else { "" })?;
                if token.is_some() {
                    write!(f, ", token {SECRET}")?;
                }
                if let Some(certificate) = certificate {
                    write!(f, ", certificate {certificate}")?;
                }
                grants.iter().try_for_each(|(prefix, rights)| {
                    write!(f, ", {} \"{}\"", rights.name(), prefix.escape_ascii())
                })
            }
            Self::Delete(user) => write!(f, "delete {user}"),
            Self::Session(user) => write!(f, "a session of {user} begins"),
            Self::Grant { user, prefix, rights } => {
                write!(f, "grant {user} {} \"{}\"", rights.name(), prefix.escape_ascii())
            }
            Self::Token { user, .. } => write!(f, "new token of {user}: {SECRET}"),
            Self::Require(on) => {
                write!(f, "everybody {} log in", if *on { "must" } else { "need not" })
            }
            Self::Role(change) => change.fmt(f),
            Self::RequireFor(user) => write!(f, "everybody must log in if {user} is an admin"),
            Self::Alarm { member, on } => {
                write!(f, "{} the alarm of member {member}", if *on { "raise" } else { "clear" })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbers() -> impl FnMut() -> u64 {
        let mut last = 7u64;
        move || {
            last = last.wrapping_mul(0x9e37_79b9_7f4a_7c15) + 1;
            last
        }
    }

    fn alice(token: &Token) -> User {
        let read = Rights { read: true, write: false };
        User {
            name: "alice".into(),
            admin: true,
            token: Some(Verifier::new(token, numbers())),
            certificate: Some("alice.example".into()),
            grants: [(b"a/".to_vec(), read), (Vec::new(), Rights { write: true, ..read })].into(),
        }
    }

    fn changes() -> Vec<AccessChange> {
        let token = Token::new(numbers());
        let user = "bob".to_owned();
        let prefix = b"b/\xff".to_vec();
        let role = |step| AccessChange::Role(RoleChange { role: "app".into(), step });
        let keys = |start: &str, end: &str| crate::region::KeyRange {
            start: start.into(),
            end: end.into(),
        };
        vec![
            role(RoleStep::Add),
            role(RoleStep::Delete),
            role(RoleStep::Permit(keys("a", "b"), Rights { read: true, write: false })),
            role(RoleStep::Permit(keys("", ""), Rights::default())),
            role(RoleStep::Assign(user.clone())),
            role(RoleStep::Unassign(user.clone())),
            AccessChange::RequireFor(user.clone()),
            AccessChange::Alarm { member: 3, on: true },
            AccessChange::Add(alice(&token)),
            AccessChange::Add(User { token: None, admin: false, ..alice(&token) }),
            AccessChange::Add(User { certificate: None, grants: BTreeMap::new(), ..alice(&token) }),
            AccessChange::Delete(user.clone()),
            AccessChange::Session(user.clone()),
            AccessChange::Grant { user: user.clone(), prefix, rights: Rights::default() },
            AccessChange::Token { user, token: Verifier::new(&token, numbers()) },
            AccessChange::Require(true),
            AccessChange::Require(false),
        ]
    }

    #[test]
    fn a_change_has_one_spelling_and_every_cut_of_it_is_refused() {
        for change in changes() {
            let bytes = change.encode();
            assert_eq!(AccessChange::decode(&bytes).as_ref(), Ok(&change));
            for len in 0..bytes.len() {
                assert!(AccessChange::decode(&bytes[..len]).is_err(), "{change}: {len} bytes");
            }
            assert!(AccessChange::decode(&[&bytes[..], &[0]].concat()).is_err(), "{change}");
            for at in 0..bytes.len() {
                let mut flipped = bytes.clone();
                flipped[at] ^= 0x81;
                if let Ok(other) = AccessChange::decode(&flipped) {
                    assert_eq!(other.encode(), flipped, "byte {at} of {change}");
                }
            }
        }
    }

    #[test]
    fn a_verifier_fits_its_token_alone_and_nobodys_fits_none() {
        let mut random = numbers();
        let other = Token::parse("0123").unwrap();
        let token = Token::new(&mut random);
        let verifier = Verifier::new(&token, &mut random);
        assert_ne!(verifier, Verifier::new(&token, &mut random), "each has a salt of its own");
        assert!(verifier.fits(token.reveal().as_bytes()));
        assert!(!verifier.fits(other.reveal().as_bytes()));
        assert!(!verifier.fits(b""));
        assert!(!Verifier::NOBODY.fits(b"") && !Verifier::NOBODY.fits(&[0; HASH_BYTES]));
        assert_eq!(Token::parse(&format!(" {}\n", token.reveal())), Some(token));
        assert_eq!(Token::parse(" \n"), None);
    }

    /// Guarantee: U4
    #[test]
    fn no_secret_is_shown() {
        let token = Token::new(numbers());
        let user = alice(&token);
        let Verifier { salt, hash } = user.token.unwrap();
        let change = AccessChange::Add(user);
        let row = [&7u64.to_be_bytes(), &change.encode()[..]].concat();
        let key = [RESERVED_KEY_PREFIX, b"ualice"].concat();
        let row = row_text(&key, &row).unwrap();
        assert!(row.starts_with("index 7: add admin alice, "), "{row}");
        let secret = Secret(token.reveal().as_bytes());
        let shown = format!("{token:?} {change:?} {change} {secret:?} {row}");
        assert_eq!(shown.matches(SECRET).count(), 5, "{shown}");
        assert_eq!(row_text(&key, b"damaged").as_deref(), Some(SECRET));
        assert_eq!(row_text(b"ualice", b"of a client"), None);
        assert!(!shown.contains(token.reveal()));
        assert!(!shown.contains(&format!("{salt:?}")) && !shown.contains(&format!("{hash:?}")));
    }
}
