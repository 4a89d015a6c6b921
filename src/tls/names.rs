//! The names in a certificate, and TLS error messages that include a remedy.

use super::refusal::RefusedName;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    AlertDescription as Alert, CertificateError as Bad, DigitallySignedStruct, DistinguishedName,
    Error, ExtendedKeyPurpose, SignatureScheme,
};
use std::sync::Arc;

/// The names that a certificate is for, in lower case. A wildcard is ignored, because its owner
/// would be every user under that domain.
pub(super) fn of(certificate: &CertificateDer<'_>) -> Vec<String> {
    let Ok(own) = webpki::EndEntityCert::try_from(certificate) else { return Vec::new() };
    let is_for = |name: &&str| {
        let name = ServerName::try_from(*name);
        name.is_ok_and(|name| own.verify_is_valid_for_subject_name(&name).is_ok())
    };
    own.valid_dns_names().filter(is_for).map(str::to_ascii_lowercase).collect()
}

/// The common name in the subject of a certificate; the last one if there are several.
pub(super) fn common(certificate: &CertificateDer<'_>) -> Option<String> {
    const COMMON_NAME_OID: &[u8] = &[0x55, 0x04, 0x03];
    let own = webpki::EndEntityCert::try_from(certificate).ok()?;
    // A subject is a list of sets of attributes. An attribute is an OID and a value.
    let names = der_items(own.subject()).flat_map(der_items).filter_map(|attribute| {
        let mut parts = der_items(attribute);
        parts.next().filter(|oid| *oid == COMMON_NAME_OID).and(parts.next())
    });
    String::from_utf8(names.last()?.to_vec()).ok()
}

/// The contents of the DER items in `bytes`, up to the first malformed one.
fn der_items(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (len, rest) = match bytes {
            [_, len @ ..=0x7f, rest @ ..] | [_, 0x81, len, rest @ ..] => (usize::from(*len), rest),
            [_, 0x82, high, low, rest @ ..] => (u16::from_be_bytes([*high, *low]).into(), rest),
            _ => return None,
        };
        let (content, rest) = rest.split_at_checked(len)?;
        bytes = rest;
        Some(content)
    })
}

/// The first name of a certificate that is not trusted. Such a certificate may have thousands, and
/// the time of [`of`] is quadratic.
fn first(certificate: &CertificateDer<'_>) -> Option<String> {
    let own = webpki::EndEntityCert::try_from(certificate).ok()?;
    own.valid_dns_names().next().map(str::to_ascii_lowercase)
}

/// Accepts a client that `authority` accepts, if its certificate also has `name` (when set). The
/// name is checked by the rules for servers, which use the alternative names and never the common
/// name.
#[derive(Debug)]
pub(super) struct ClientVerifier {
    pub(super) authority: Arc<dyn ClientCertVerifier>,
    pub(super) name: Option<ServerName<'static>>,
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
        let verified = verified.inspect_err(|_| drop(self.refused.replace(first(own))))?;
        let Some(name) = &self.name else { return Ok(verified) };
        let own = webpki::EndEntityCert::try_from(own).map_err(|_| Bad::BadEncoding)?;
        match own.verify_is_valid_for_subject_name(name) {
            Ok(()) => Ok(verified),
            Err(webpki::Error::CertNotValidForName(names)) => {
                let expected = names.expected;
                let presented = names.presented;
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

/// What went wrong, for people.
#[must_use]
pub fn explain(error: &Error) -> String {
    let what = match error {
        Error::InvalidMessage(_) => "the other side does not speak TLS here",
        Error::NoCertificatesPresented => "the other side sent no certificate, but one is required",
        Error::InvalidCertificate(why) => {
            return format!("the other side's certificate {}", bad(why));
        }
        Error::AlertReceived(alert) => return refused(*alert),
        Error::PeerIncompatible(_) => "the other side does not support TLS 1.3",
        _ => return format!("TLS: {error}"),
    };
    what.to_owned()
}

fn bad(why: &Bad) -> String {
    match why {
        Bad::Expired | Bad::ExpiredContext { .. } => {
            "has expired according to the local clock".into()
        }
        Bad::NotValidYet | Bad::NotValidYetContext { .. } => {
            "is not valid yet: compare the clocks".into()
        }
        Bad::UnknownIssuer | Bad::BadSignature => {
            "is not signed by a CA that is trusted here".into()
        }
        Bad::NotValidForNameContext { expected, presented } => {
            let names: Vec<String> = presented.iter().map(|name| bare(name)).collect();
            let names = if names.is_empty() { "no name".into() } else { names.join(", ") };
            format!("is for {names}, but {} was expected", expected.to_str())
        }
        Bad::Revoked => "is revoked".into(),
        Bad::UnknownRevocationStatus => {
            "cannot be checked: --tls-client-crl has no revocation list from its CA".into()
        }
        Bad::NotValidForName => "is for another name".into(),
        Bad::InvalidPurposeContext { required: ExtendedKeyPurpose::ClientAuth, .. } => {
            "is for another purpose: its extendedKeyUsage lacks clientAuth".into()
        }
        Bad::InvalidPurposeContext { required: ExtendedKeyPurpose::ServerAuth, .. } => {
            "is for another purpose: its extendedKeyUsage lacks serverAuth".into()
        }
        Bad::InvalidPurpose | Bad::InvalidPurposeContext { .. } => "is for another purpose".into(),
        why => format!("is not accepted: {why}"),
    }
}

/// Extracts `a.example` from `DnsName("a.example")`, the form in which errors have names. The
/// certificate's owner chose these names.
fn bare(name: &str) -> String {
    let inner = name.split_once('(').and_then(|(_, rest)| rest.strip_suffix(')')).unwrap_or(name);
    inner.trim_matches('"').escape_debug().to_string()
}

/// Explains an alert from the other side.
fn refused(alert: Alert) -> String {
    let what = match alert {
        Alert::CertificateRequired => "the other side requires a certificate, but none was sent",
        Alert::UnknownCA | Alert::DecryptError => {
            "the other side does not trust the CA that signed the certificate it received"
        }
        // The same alert is used for a certificate that is not valid yet.
        Alert::CertificateExpired => {
            "the other side reports that the certificate it received has expired or is not valid yet: compare the clocks"
        }
        Alert::UnsupportedCertificate => {
            "the other side does not accept the certificate it received for this purpose: a client needs one whose extendedKeyUsage has \
             clientAuth"
        }
        Alert::BadCertificate
        | Alert::CertificateRevoked
        | Alert::CertificateUnknown
        | Alert::AccessDenied => "the other side does not accept the certificate it received",
        Alert::ProtocolVersion => {
            "the other side does not speak TLS here, or does not support TLS 1.3"
        }
        alert => return format!("the other side ended the connection: {alert:?}"),
    };
    what.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_shown_bare_and_cannot_begin_a_line_of_the_log() {
        let names =
            ["DnsName(\"a.example\")", "IpAddress(10.0.0.1)", "DnsName(\"a\nb\")", "DirectoryName"];
        assert_eq!(names.map(bare), ["a.example", "10.0.0.1", "a\\nb", "DirectoryName"]);
    }
}
