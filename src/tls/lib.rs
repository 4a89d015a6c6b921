//! L2: TLS. Loads certificates and keys from PEM files, and encrypts one connection over a socket
//! that the caller owns.
//!
//! | Module | Content |
//! |---|---|
//! | This one | The configuration of a server, shared by all of its connections |
//! | [`ClientTls`] | The configuration of a client |
//! | [`Session`] | One connection: plaintext in and out, with bounded buffers |
//! | `names` | The names in a certificate |
//! | `verifier` | Checks a client's certificate |
//! | `policy` | Further limits on versions, ciphers, and names |
//! | `issue` | Creates a CA and certificates |
//! | `explain` | The wording of errors |
//! | [`SessionError`] | Why a session has failed, and whose certificate was refused |
//! | `revocations` | Checks that a CA has signed a revocation list |
//! | `pem` | Reads certificates and keys from files, and explains a file that has none |
//!
//! Invariants:
//! - Nodes use TLS 1.3. Clients may also use TLS 1.2, for which rustls has only ciphers with
//!   forward secrecy and AEAD.
//! - There are no tickets, no resumption, and no early data. Every connection proves its
//!   identity, so a replaced or expired certificate stops working, and nothing can be replayed.
//! - No private key reaches a log or an error message: errors name files.
//!
//! What it does not do: open sockets, watch files, or decide what a name may do.
//!
//! This crate is internal to BeachDB. Its API may change in any release.

mod client;
mod explain;
mod issue;
mod names;
mod pem;
mod policy;
mod refusal;
mod revocations;
mod session;
#[cfg(test)]
mod tests;
mod verifier;

pub use client::ClientTls;
pub use explain::explain;
pub use refusal::{CertificateFault, SessionError};
pub use session::Session;

pub use issue::{Authority, Issued, self_signed};
pub use policy::{AllowedNames, Policy, check_cipher_suite};

use beachdb_base::hash::key_hash;
use beachdb_env::{Disk, IoError};
use pem::{bad, read_certificates, read_key, read_revocations};
use refusal::RefusedName;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::{RootCertStore, ServerConfig, ServerConnection};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use verifier::ClientVerifier;
use webpki::KeyUsage;

/// The default name in the certificates of nodes. It is not an address, because the address of a
/// node can change.
pub const NODE_NAME: &str = "beachdb-node";
/// In [`Clients::name`]: the clients are nodes, and their certificates may have any name.
pub const ANY_NAME: &str = "*";

/// Where systems keep the certificates of public authorities, for a client that names none.
const SYSTEM_AUTHORITIES: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

/// Why there is no TLS with these files.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file cannot be read.
    #[error(transparent)]
    Unreadable(#[from] IoError),
    /// A file has the wrong content.
    #[error("{}: {why}", path.display())]
    BadFile {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        why: String,
    },
    /// No certificate can have this name or address.
    #[error("{name:?} cannot be the name in a certificate")]
    BadName {
        /// The name or address.
        name: String,
    },
}

/// The files of a certificate and its private key, PEM. The first certificate is one's own; those
/// that signed it may follow.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Identity {
    /// Certificates.
    pub cert: PathBuf,
    /// The key of the first one.
    pub key: PathBuf,
}

/// The certificates that a port accepts from its clients.
#[derive(Clone, Copy, Debug)]
pub struct Clients<'a> {
    /// One of the authorities in this file must have signed them.
    pub ca: &'a Path,
    /// Their issuer must have a revocation list in this file, and must not have revoked them.
    pub crl: Option<&'a Path>,
    /// The name that they must contain, or [`ANY_NAME`]. If it is set, the server's own certificate
    /// must allow both serverAuth and clientAuth.
    pub name: Option<&'a str>,
}

impl<'a> Clients<'a> {
    /// All certificates of the authorities in this file.
    #[must_use]
    pub const fn of(ca: &'a Path) -> Self {
        Self { ca, crl: None, name: None }
    }
}

/// What a port needs to speak TLS.
#[derive(Clone, Debug)]
pub struct ServerTls {
    /// Without P-384 for the key exchange, and with it.
    configs: [Arc<ServerConfig>; 2],
    not_after_s: Option<u64>,
    refused: RefusedName,
    /// The subjects of the trusted CAs, each with whether it has a revocation list.
    has_list: BTreeMap<Vec<u8>, bool>,
}

impl ServerTls {
    /// Reads the files. With `clients`, a client must show a certificate.
    pub fn load(
        disk: &dyn Disk,
        identity: &Identity,
        clients: Option<Clients<'_>>,
        policy: &Policy,
    ) -> Result<Self, TlsError> {
        let client_name = clients.and_then(|clients| clients.name);
        let (chain, key) = read_identity(disk, identity)?;
        // By default, a node shows the same certificate when it dials another one.
        check_usage(&chain[0], &identity.cert, client_name.is_some() && policy.dials_as.is_none())?;
        let dialing =
            policy.dials_as.as_ref().map(|own| read_certificates(disk, &own.cert)).transpose()?;
        let not_after_s =
            chain.iter().chain(dialing.iter().flatten()).filter_map(not_after_s).min();
        let refused = RefusedName::default();
        let mut has_list = BTreeMap::new();
        let verifier = match clients {
            None => WebPkiClientVerifier::no_client_auth(),
            Some(Clients { ca, crl, .. }) => {
                let roots = Arc::new(read_authorities(disk, ca)?);
                let lists =
                    crl.map(|path| read_revocations(disk, path)).transpose()?.unwrap_or_default();
                if let Some(path) = crl {
                    if lists.iter().any(|list| revocations::is_forged(list, &roots)) {
                        let why = format!(
                            "a list has the name of a CA in {} but not its signature, so all clients \
                             of this CA would be refused: get the list from this CA again",
                            ca.display()
                        );
                        return Err(bad(path, &why));
                    }
                    let issuers: Vec<_> = lists.iter().filter_map(revocations::issuer).collect();
                    let subjects = roots.roots.iter().map(|root| root.subject.to_vec());
                    has_list.extend(subjects.map(|name| (name.clone(), issuers.contains(&name))));
                }
                let authority = WebPkiClientVerifier::builder_with_provider(roots, provider());
                let authority = authority.with_crls(lists).only_check_end_entity_revocation();
                let authority = authority.build().map_err(|e| bad(crl.unwrap_or(ca), &e))?;
                let name = client_name.filter(|name| *name != ANY_NAME);
                let name = name.map(server_name).transpose()?;
                let refused = refused.clone();
                Arc::new(ClientVerifier { authority, name, allowed: policy.names.clone(), refused })
            }
        };

        let config = |has_p384: bool| -> Result<_, TlsError> {
            let mut provider = policy.provider();
            let groups = &mut Arc::make_mut(&mut provider).kx_groups;
            groups.retain(|group| has_p384 || group.name() != rustls::NamedGroup::secp384r1);
            let mut config = ServerConfig::builder_with_provider(provider)
                .with_protocol_versions(&policy.versions())
                .map_err(|e| bad(&identity.cert, &e))?
                .with_client_cert_verifier(Arc::clone(&verifier))
                .with_single_cert(chain.clone(), key.clone_key())
                .map_err(|e| mismatch(identity, &e))?;
            config.send_tls13_tickets = 0;
            config.session_storage = Arc::new(NoServerSessionStorage {});
            Ok(Arc::new(config))
        };
        Ok(Self { configs: [config(false)?, config(true)?], not_after_s, refused, has_list })
    }

    /// Whether a CA that is still trusted had a revocation list in `earlier`, and has none now. All
    /// of its clients would be refused.
    #[must_use]
    pub fn has_lost_a_list(&self, earlier: &Self) -> bool {
        self.has_list.iter().any(|(ca, has)| !has && earlier.has_list.get(ca) == Some(&true))
    }

    /// Selects the first of these protocols that a client offers (ALPN). A client that offers none
    /// is accepted, too.
    #[must_use]
    pub fn with_protocols(mut self, protocols: &[&str]) -> Self {
        for config in &mut self.configs {
            Arc::make_mut(config).alpn_protocols =
                protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
        }
        self
    }

    /// A connection that was accepted.
    pub fn accept(&self) -> Result<Session, rustls::Error> {
        let [usual, with_p384] = self.configs.clone();
        let connection = ServerConnection::new(usual)?.into();
        Ok(Session::new(connection, self.refused.clone(), Some(with_p384)))
    }

    /// When the first certificate in its chain expires, in seconds since 1970. The authorities that
    /// the other side trusts do not count, because rustls checks their keys but not their dates.
    #[must_use]
    pub const fn not_after_s(&self) -> Option<u64> {
        self.not_after_s
    }
}

fn server_name(name: &str) -> Result<ServerName<'static>, TlsError> {
    ServerName::try_from(name.to_owned()).map_err(|_| TlsError::BadName { name: name.to_owned() })
}

#[expect(
    deprecated,
    reason = "the other provider resists quantum computers, and takes a C compiler, cmake, and minutes"
)]
fn provider() -> Arc<CryptoProvider> {
    // A client sends a key share for its first group, and P-384 costs many times as much as the
    // others.
    let mut provider = ring::default_provider();
    provider.kx_groups.sort_by_key(|group| group.name() == rustls::NamedGroup::secp384r1);
    Arc::new(provider)
}

fn mismatch(identity: &Identity, why: &rustls::Error) -> TlsError {
    match why {
        rustls::Error::InconsistentKeys(_) => {
            let why =
                format!("it is not the key of the certificate in {}", identity.cert.display());
            bad(&identity.key, &why)
        }
        rustls::Error::General(_) => bad(&identity.key, &explain::of_file(why)),
        why => bad(&identity.cert, &explain::of_file(why)),
    }
}

/// Checks that the first certificate in a file is valid at this time, which counts from 1970. The
/// others may be spares that no client needs.
pub fn check_dates(disk: &dyn Disk, path: &Path, now: Duration) -> Result<(), TlsError> {
    let chain = read_certificates(disk, path)?;
    let why = match first_fault(&chain[0], now, KeyUsage::server_auth()) {
        Some(webpki::Error::CertExpired { .. }) => "the certificate has expired: issue a new one",
        Some(webpki::Error::CertNotValidYet { .. }) => {
            "the certificate is not valid yet: wait, or check the clock"
        }
        _ => return Ok(()),
    };
    Err(bad(path, &why))
}

/// A hash of the contents of these files. A file that cannot be read counts as empty.
#[must_use]
pub fn fingerprint<'a>(disk: &dyn Disk, paths: impl Iterator<Item = &'a Path>) -> u64 {
    let hash = |path| key_hash(&pem::read_bytes(disk, path).unwrap_or_default()).to_be_bytes();
    key_hash(&paths.flat_map(hash).collect::<Vec<u8>>())
}

/// Verifies a certificate at this time, without any issuer. webpki checks the dates first, then the
/// usage, and the signature last. Returns `None` if the certificate cannot be parsed.
fn first_fault(own: &CertificateDer<'_>, at: Duration, usage: KeyUsage) -> Option<webpki::Error> {
    let own = webpki::EndEntityCert::try_from(own).ok()?;
    let at = UnixTime::since_unix_epoch(at);
    own.verify_for_usage(&[], &[], &[], at, usage, None, None).err()
}

/// When a certificate expires, in seconds since 1970.
fn not_after_s(certificate: &CertificateDer<'_>) -> Option<u64> {
    match first_fault(certificate, Duration::MAX, KeyUsage::server_auth())? {
        webpki::Error::CertExpired { not_after, .. } => Some(not_after.as_secs()),
        _ => None,
    }
}

fn read_identity(
    disk: &dyn Disk,
    identity: &Identity,
) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>), TlsError> {
    Ok((read_certificates(disk, &identity.cert)?, read_key(disk, &identity.key)?))
}

/// Checks that a certificate may be used as a server's, and as a client's too if `both`. One
/// without extendedKeyUsage may be used as either.
fn check_usage(own: &CertificateDer<'_>, path: &Path, both: bool) -> Result<(), TlsError> {
    let needed = [("serverAuth", KeyUsage::server_auth()), ("clientAuth", KeyUsage::client_auth())];
    let needed = &needed[..if both { 2 } else { 1 }];
    let lacking = needed.iter().filter(|(_, usage)| !may_be_used(own, *usage));
    let lacking: Vec<_> = lacking.map(|(name, _)| *name).collect();
    if lacking.is_empty() {
        return Ok(());
    }
    let lacking = lacking.join(" and ");
    let who = if both { "node" } else { "server" };
    let all = needed.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(",");
    let why = format!(
        "its extendedKeyUsage lacks {lacking}, so the other side would refuse it: issue a certificate for a {who} with \
         extendedKeyUsage={all}"
    );
    Err(bad(path, &why))
}

/// Whether extendedKeyUsage permits this usage, or is absent.
fn may_be_used(own: &CertificateDer<'_>, usage: KeyUsage) -> bool {
    let Some(at_s) = not_after_s(own) else { return true };
    !matches!(
        first_fault(own, Duration::from_secs(at_s), usage),
        Some(webpki::Error::RequiredEkuNotFoundContext(_) | webpki::Error::EmptyEkuExtension)
    )
}

fn read_authorities(disk: &dyn Disk, path: &Path) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in read_certificates(disk, path)? {
        roots.add(certificate).map_err(|e| bad(path, &explain::of_file(&e)))?;
    }
    Ok(roots)
}

/// Reads the public authorities. Certificates that cannot be parsed are skipped, because every such
/// file has some.
fn read_system_authorities(disk: &dyn Disk) -> Result<RootCertStore, TlsError> {
    for path in SYSTEM_AUTHORITIES.map(Path::new) {
        if let Ok(certificates) = read_certificates(disk, path) {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(certificates);
            return Ok(roots);
        }
    }
    let why = "this system has no list of certificate authorities; set --tls-ca FILE to the CA that signed the server's certificate";
    Err(bad(Path::new(SYSTEM_AUTHORITIES[0]), &why))
}
