//! The names in a certificate.

use rustls::pki_types::{CertificateDer, ServerName};

/// The names that a certificate is for, in lower case. A wildcard is ignored, because its owner
/// would be every user under that domain.
pub(super) fn of(certificate: &CertificateDer<'_>) -> Vec<String> {
    let Ok(own) = webpki::EndEntityCert::try_from(certificate) else { return Vec::new() };
    let names = own.valid_dns_names().filter(|name| is_for(certificate, name));
    names.map(str::to_ascii_lowercase).collect()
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

/// The encoded alternative names of a certificate; empty if it has none.
pub(super) fn alternative<'a>(certificate: &'a CertificateDer<'_>) -> &'a [u8] {
    const ALTERNATIVE_NAMES_OID: &[u8] = &[0x55, 0x1d, 0x11];
    let find = || {
        // The extensions are the last item of the signed part. Each begins with an OID.
        let signed = der_items(der_items(certificate).next()?).next()?;
        let extensions = der_items(der_items(signed).last()?).next()?;
        let has_names = |it: &&[u8]| der_items(it).next() == Some(ALTERNATIVE_NAMES_OID);
        der_items(der_items(extensions).find(has_names)?).last()
    };
    find().unwrap_or_default()
}

/// Whether a certificate is for this DNS name or IP address. A wildcard counts.
pub(super) fn is_for(certificate: &CertificateDer<'_>, host: &str) -> bool {
    match (webpki::EndEntityCert::try_from(certificate), ServerName::try_from(host)) {
        (Ok(own), Ok(host)) => own.verify_is_valid_for_subject_name(&host).is_ok(),
        _ => false,
    }
}

/// The contents of the DER items in `bytes`, up to the first malformed one.
fn der_items(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (content, rest) = split_der(bytes)?;
        bytes = rest;
        Some(content)
    })
}

/// The content of the first DER item, and the bytes after it.
pub(super) fn split_der(der: &[u8]) -> Option<(&[u8], &[u8])> {
    let (&[_tag, first], rest) = der.split_first_chunk()?;
    if first < 0x80 {
        return rest.split_at_checked(first.into());
    }
    let (len, rest) = rest.split_at_checked(usize::from(first & 0x7f))?;
    rest.split_at_checked(len.iter().fold(0, |len, byte| len << 8 | usize::from(*byte)))
}

/// The first name of a certificate that is not trusted. Such a certificate may have thousands, and
/// the time of [`of`] is quadratic.
pub(super) fn first(certificate: &CertificateDer<'_>) -> Option<String> {
    let own = webpki::EndEntityCert::try_from(certificate).ok()?;
    own.valid_dns_names().next().map(str::to_ascii_lowercase)
}
