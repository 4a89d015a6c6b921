//! [`Policy`]: the versions, ciphers, and names that an operator allows on a port.

use crate::{Identity, names};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::version::{TLS12, TLS13};
use rustls::{
    CertificateError, DigitallySignedStruct, Error, SignatureScheme, SupportedCipherSuite,
    SupportedProtocolVersion,
};
use std::sync::Arc;

/// The default has no further limits.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Policy {
    /// Whether TLS 1.2 is off.
    pub refuses_1_2: bool,
    /// Whether TLS 1.3 is off.
    pub refuses_1_3: bool,
    /// The allowed ciphers of TLS 1.2, or none for all. As in Go, TLS 1.3 ignores the list.
    pub cipher_suites: Vec<String>,
    /// The names that the other side may have.
    pub names: AllowedNames,
    /// A node's certificate for the connections that it dials, if it has a separate one.
    pub dials_as: Option<Identity>,
    /// Whether a dialed node may have any certificate, so that TLS only encrypts.
    pub trusts_all_nodes: bool,
}

impl Policy {
    pub(crate) fn provider(&self) -> Arc<CryptoProvider> {
        let mut provider = crate::provider();
        Arc::make_mut(&mut provider).cipher_suites.retain(|suite| {
            self.cipher_suites.is_empty()
                || suite.tls13().is_some()
                || self.cipher_suites.iter().any(|name| is_named(suite, name))
        });
        provider
    }

    pub(crate) fn versions(&self) -> Vec<&'static SupportedProtocolVersion> {
        let all = [(&TLS13, self.refuses_1_3), (&TLS12, self.refuses_1_2)];
        all.into_iter().filter(|(_, is_refused)| !is_refused).map(|(version, _)| version).collect()
    }
}

/// Go also accepts the names of the ChaCha20 suites without their hash.
fn is_named(suite: &SupportedCipherSuite, name: &str) -> bool {
    let own = suite.suite().as_str().unwrap_or_default().replace("TLS13_", "TLS_");
    own == name || name.ends_with("POLY1305") && own.starts_with(name)
}

/// Refuses a mistyped name. The weak suites of Go may be listed, but are never used.
pub fn check_cipher_suite(name: &str) -> Result<(), String> {
    let is_weak = ["TLS_RSA_WITH_", "_CBC_SHA", "_RC4_128_"].iter().any(|part| name.contains(part));
    if is_weak || crate::provider().cipher_suites.iter().any(|suite| is_named(suite, name)) {
        return Ok(());
    }
    Err(format!("{name:?} is not a cipher suite, such as TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"))
}

/// A certificate needs one name from each list that is not empty.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct AllowedNames {
    /// Common names.
    pub common: Vec<String>,
    /// DNS names and IP addresses.
    pub hosts: Vec<String>,
}

impl AllowedNames {
    pub(crate) fn check(&self, certificate: &CertificateDer<'_>) -> Result<(), Error> {
        let has_host =
            self.hosts.is_empty() || self.hosts.iter().any(|host| names::is_for(certificate, host));
        let has_common = self.common.is_empty()
            || names::common(certificate).is_some_and(|name| self.common.contains(&name));

        if has_host && has_common { Ok(()) } else { Err(CertificateError::NotValidForName.into()) }
    }
}

/// Checks the certificate of a dialed node.
#[derive(Debug)]
pub(crate) struct NodeVerifier {
    pub authority: Arc<WebPkiServerVerifier>,
    pub policy: Policy,
}

impl ServerCertVerifier for NodeVerifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.policy.trusts_all_nodes {
            return Ok(ServerCertVerified::assertion());
        }
        let verified = self.authority.verify_server_cert(own, others, name, ocsp, now)?;
        self.policy.names.check(own)?;
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("nodes use only TLS 1.3".into()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.authority.verify_tls13_signature(message, own, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.authority.supported_verify_schemes()
    }
}
