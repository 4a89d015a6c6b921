//! Certificates and keys in PEM files, as certificate authorities, editors, and Windows save them.
//!
//! Invariant: an error names the file and its fault, and quotes nothing of it: it may hold a
//! private key.

use super::TlsError;
use beachdb_base::text_reader::{Decoding, decode};
use beachdb_env::{Disk, OpenMode};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use std::collections::BTreeSet;
use std::path::Path;

/// Largest file of certificates or keys; the list of a system's authorities is about 220 KiB. A
/// longer one is refused.
const MAX_PEM_BYTES: u64 = 4 << 20;

/// The first byte of every certificate and key in DER, and of PKCS #12.
const DER_SEQUENCE: u8 = 0x30;

pub(super) fn bad(path: &Path, why: &dyn std::fmt::Display) -> TlsError {
    TlsError::BadFile { path: path.to_path_buf(), why: why.to_string() }
}

/// The certificates in a file, at least one.
pub(super) fn read_certificates(
    disk: &dyn Disk,
    path: &Path,
) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let text = read(disk, path)?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&text).collect();
    match found {
        Ok(found) if !found.is_empty() => Ok(found),
        Ok(_) => Err(bad(path, &format!("the file contains no certificate ({})", expected(&text)))),
        Err(_) => Err(bad(path, &"the file is not an intact PEM file with certificates")),
    }
}

/// The first private key in a file.
pub(super) fn read_key(disk: &dyn Disk, path: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    let text = read(disk, path)?;
    // The parser's error is dropped, because it may quote the file.
    PrivateKeyDer::from_pem_slice(&text)
        .map_err(|_| bad(path, &format!("the file contains no private key ({})", expected(&text))))
}

/// The revocation lists in a file, at least one. Certificate authorities publish a single list in
/// DER.
pub(super) fn read_revocations(
    disk: &dyn Disk,
    path: &Path,
) -> Result<Vec<CertificateRevocationListDer<'static>>, TlsError> {
    let bytes = read_bytes(disk, path)?;
    if is_der(&bytes) {
        return Ok(vec![bytes.into()]);
    }
    let found: Result<Vec<_>, _> =
        CertificateRevocationListDer::pem_slice_iter(&as_text(path, &bytes)?).collect();
    let found = found.ok().filter(|found| !found.is_empty());
    let found = found
        .ok_or_else(|| bad(path, &"the file contains no intact revocation list in PEM or DER"))?;
    // Only the first list of an issuer would count. A list that cannot be parsed is refused later.
    let mut issuers = BTreeSet::new();
    if !found.iter().filter_map(super::revocations::issuer).all(|issuer| issuers.insert(issuer)) {
        return Err(bad(
            path,
            &"the file contains two lists of CAs with the same subject: keep only the newest one",
        ));
    }
    Ok(found)
}

pub(super) fn read_bytes(disk: &dyn Disk, path: &Path) -> Result<Vec<u8>, TlsError> {
    let file = disk.open(path, OpenMode::Read)?;
    let len = file.len()?;
    if len > MAX_PEM_BYTES {
        return Err(bad(
            path,
            &format!("the file has {len} bytes, which is too long for certificates"),
        ));
    }
    let mut bytes = vec![0; len as usize];
    file.read_exact_at(0, &mut bytes)?;
    Ok(bytes)
}

fn is_der(bytes: &[u8]) -> bool {
    bytes.first() == Some(&DER_SEQUENCE) && !has(bytes, "-----BEGIN ")
}

fn read(disk: &dyn Disk, path: &Path) -> Result<Vec<u8>, TlsError> {
    let bytes = read_bytes(disk, path)?;
    if is_der(&bytes) {
        let why = "the file is binary, DER or PKCS #12, but PEM is expected: convert it with `openssl x509`, `openssl pkey`, or \
                   `openssl pkcs12 -nodes`";
        return Err(bad(path, &why));
    }
    as_text(path, &bytes)
}

/// Decodes a file. The comments between its sections may have any bytes.
fn as_text(path: &Path, bytes: &[u8]) -> Result<Vec<u8>, TlsError> {
    decode(bytes, Decoding::Bytes).map(String::into_bytes).map_err(|why| bad(path, &why))
}

/// A hint for a file that lacks the expected item.
fn expected(text: &[u8]) -> &'static str {
    if has(text, "ENCRYPTED") {
        return "it is encrypted with a password: save it without one, with `openssl pkey`";
    }
    match (has(text, "BEGIN CERTIFICATE-----"), has(text, "PRIVATE KEY-----")) {
        (true, false) => "it has a certificate: are the two files swapped?",
        (false, true) => "it has a private key: are the two files swapped?",
        _ if text.contains(&0) => "it has NUL characters, like UTF-16 without a byte-order mark",
        _ => "expected PEM",
    }
}

fn has(text: &[u8], part: &str) -> bool {
    text.windows(part.len()).any(|window| window == part.as_bytes())
}
