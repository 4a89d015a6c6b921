//! Checks a revocation list when it is loaded.
//!
//! rustls verifies the signature of a list only during a handshake. A list with a wrong signature
//! would therefore load, and then lock out every client of its issuer.

use super::names::split_der;
use rustls::RootCertStore;
use rustls::pki_types::{CertificateRevocationListDer, SubjectPublicKeyInfoDer};
use webpki::{BorrowedCertRevocationList, CertRevocationList, RawPublicKeyEntity};

const SEQUENCE: u8 = 0x30;
const BIT_STRING: u8 = 0x03;

/// Whether `list` names one of the `authorities` as its issuer, but lacks its signature. Other
/// issuers may be intermediate CAs, whose keys only the clients have.
pub(super) fn is_forged(
    list: &CertificateRevocationListDer<'_>,
    authorities: &RootCertStore,
) -> bool {
    let (Some(issuer), Some((signed, signature))) = (issuer(list), signed_part(list)) else {
        // rustls refuses it, and names the fault.
        return false;
    };
    let algorithms = super::provider().signature_verification_algorithms.all;
    let has_signed = |key: &[u8]| {
        let key = SubjectPublicKeyInfoDer::from(sequence_of(key));
        RawPublicKeyEntity::try_from(&key).is_ok_and(|key| {
            algorithms.iter().any(|by| key.verify_signature(*by, signed, signature).is_ok())
        })
    };
    let mut named = authorities.roots.iter().filter(|root| *root.subject == *issuer).peekable();
    named.peek().is_some() && !named.any(|root| has_signed(&root.subject_public_key_info))
}

/// The subject of the CA that a list names as its issuer.
pub(super) fn issuer(list: &CertificateRevocationListDer<'_>) -> Option<Vec<u8>> {
    let list = BorrowedCertRevocationList::from_der(list).ok()?;
    Some(CertRevocationList::from(list).issuer().to_vec())
}

/// The signed bytes of a list, and their signature (RFC 5280, section 5.1).
fn signed_part(list: &[u8]) -> Option<(&[u8], &[u8])> {
    let (fields, _) = split_value(list, SEQUENCE)?;
    let (_, after_signed) = split_value(fields, SEQUENCE)?;
    let (_, after_algorithm) = split_value(after_signed, SEQUENCE)?;
    let (bits, _) = split_value(after_algorithm, BIT_STRING)?;
    // The first byte is the number of unused bits.
    Some((&fields[..fields.len() - after_signed.len()], bits.strip_prefix(&[0])?))
}

/// The content of the first DER value if it has this tag, and the bytes after it.
fn split_value(der: &[u8], tag: u8) -> Option<(&[u8], &[u8])> {
    split_der(der).filter(|_| der[0] == tag)
}

fn sequence_of(content: &[u8]) -> Vec<u8> {
    let digits = content.len().to_be_bytes();
    let digits = &digits[content.len().leading_zeros() as usize / 8..];
    match digits {
        [short @ ..0x80] => [&[SEQUENCE, *short], content].concat(),
        _ => [&[SEQUENCE, 0x80 | digits.len() as u8], digits, content].concat(),
    }
}
