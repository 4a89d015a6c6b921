//! [`ClientVerifier`]: checks the certificate of a client.

use super::names::first;
use super::policy::AllowedNames;
use super::refusal::RefusedName;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError as Bad, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme,
};
use std::sync::Arc;

/// Accepts a client that `authority` accepts, if its certificate also has `name` (when set). The
/// name is checked by the rules for servers, which use the alternative names and never the common
/// name.
#[derive(Debug)]
pub(super) struct ClientVerifier {
    pub(super) authority: Arc<dyn ClientCertVerifier>,
    pub(super) name: Option<ServerName<'static>>,
    pub(super) allowed: AllowedNames,
    pub(super) refused: RefusedName,
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.authority.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.authority.verify_client_cert(own, others, now);
        let verified = verified.and_then(|ok| super::explain::check_key(own).map(|()| ok));
        let verified = verified.and_then(|ok| self.allowed.check(own).map(|()| ok));
        let verified = verified.inspect_err(|_| drop(self.refused.replace(first(own))))?;
        let Some(name) = &self.name else { return Ok(verified) };
        let own = webpki::EndEntityCert::try_from(own).map_err(|_| Bad::BadEncoding)?;
        match own.verify_is_valid_for_subject_name(name) {
            Ok(()) => Ok(verified),
            Err(webpki::Error::CertNotValidForName(names)) => {
                let webpki::InvalidNameContext { expected, presented } = names;
                Err(Bad::NotValidForNameContext { expected, presented }.into())
            }
            Err(_) => Err(Bad::NotValidForName.into()),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.authority.verify_tls12_signature(message, own, signature)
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
