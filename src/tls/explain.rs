//! [`explain`]: TLS errors as sentences with a cause and a remedy.

use rustls::pki_types::CertificateDer;
use rustls::{AlertDescription as Alert, CertificateError as Bad, Error, ExtendedKeyPurpose};

const NEW_KEY: &str = "create a key with `openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out NAME.key`, and issue a \
                       certificate for it";
const SIGN: &str = "openssl x509 -req -in NAME.csr -CA ca.pem -CAkey ca.key -days 365";
/// The object identifier of the curve P-521, in DER.
const P521: &[u8] = b"\x06\x05\x2b\x81\x04\x00\x23";

/// Refuses a certificate with a P-521 key. The handshake would fail later, without naming the key.
pub(super) fn check_key(own: &CertificateDer<'_>) -> Result<(), Error> {
    let Ok(own) = webpki::EndEntityCert::try_from(own) else { return Ok(()) };
    let key = own.subject_public_key_info();
    if !key.windows(P521.len()).take(32).any(|part| part == P521) {
        return Ok(());
    }
    let why = Bad::UnsupportedSignatureAlgorithmForPublicKeyContext {
        signature_algorithm_id: Vec::new(),
        public_key_algorithm_id: P521.into(),
    };
    Err(why.into())
}

/// Why a certificate or a key from a file cannot be used.
pub(super) fn of_file(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(why) => format!("the certificate {}", bad(why)),
        // rustls has no variant for a key that it cannot parse.
        Error::General(_) => format!(
            "the key is not RSA with 2048 to 4096 bits, P-256, P-384, or Ed25519; P-521 is not supported: {NEW_KEY}"
        ),
        error => error.to_string(),
    }
}

/// The remedy for a certificate that needs these extensions.
fn reissue(extensions: &str) -> String {
    format!("issue a new one with `{SIGN} -extfile <(echo {extensions})`")
}

/// Explains a fault that only `webpki` has a name for.
pub(super) fn bad_form(why: &webpki::Error) -> String {
    use webpki::Error as Why;
    let plain = reissue("basicConstraints=CA:FALSE");
    let cause = match why {
        Why::UnsupportedCertVersion => "has X.509 version 1, but version 3 is required",
        Why::CaUsedAsEndEntity => {
            "belongs to a CA (basicConstraints=CA:TRUE), so it cannot identify a server or client"
        }
        Why::EndEntityUsedAsCa => "is signed by a certificate that is not a CA",
        Why::PathLenConstraintViolated | Why::MaximumPathDepthExceeded => {
            "has more intermediate CAs than its chain allows"
        }
        Why::NameConstraintViolation => "has a name that the constraints of its CA forbid",
        Why::UnsupportedCriticalExtension => "has a critical extension that is not supported",
        Why::EmptyEkuExtension => "has an empty extendedKeyUsage",
        _ => "does not follow RFC 5280 (inspect it with `openssl x509 -text`)",
    };
    format!("{cause}: {plain}")
}

/// What went wrong, for people.
#[must_use]
pub fn explain(error: &Error) -> String {
    match error {
        Error::InvalidMessage(_) => "the other side does not speak TLS here".into(),
        Error::NoCertificatesPresented => format!(
            "the other side sent no certificate, but one is required. A client also sends none if its key has an unsupported type, \
             such as P-521: {NEW_KEY}"
        ),
        Error::InvalidCertificate(why) => format!("the other side's certificate {}", bad(why)),
        Error::AlertReceived(alert) => refused(*alert),
        Error::PeerIncompatible(_) => {
            "the other side does not support TLS 1.3, or its key has an unsupported type, such as P-521. A client may also use TLS 1.2 with ECDHE and AES-GCM or ChaCha20".into()
        }
        _ => format!("TLS: {error}"),
    }
}

fn bad(why: &Bad) -> String {
    match why {
        Bad::Expired | Bad::ExpiredContext { .. } => {
            format!("has expired according to the local clock: issue a new one with `{SIGN}`")
        }
        Bad::NotValidYet | Bad::NotValidYetContext { .. } => {
            "is not valid yet: compare the clocks".into()
        }
        Bad::UnknownIssuer | Bad::BadSignature => {
            "is not signed by a CA that is trusted here: add its CA to the trusted ones, and check with `openssl verify -CAfile ca.pem NAME.pem`".into()
        }
        Bad::NotValidForNameContext { expected, presented } => {
            let names: Vec<String> = presented.iter().map(|name| bare(name)).collect();
            let names = if names.is_empty() { "no name".into() } else { names.join(", ") };
            format!("is for {names}, but {} was expected", expected.to_str())
        }
        Bad::Revoked => "is revoked".into(),
        Bad::UnknownRevocationStatus => {
            "cannot be checked: --peer-tls-crl or --tls-client-crl has no revocation list from its CA".into()
        }
        Bad::NotValidForName => "is for another name".into(),
        Bad::InvalidPurposeContext { required: ExtendedKeyPurpose::ClientAuth, .. } => {
            format!("is for another purpose: its extendedKeyUsage lacks clientAuth; {}", reissue("extendedKeyUsage=clientAuth"))
        }
        Bad::InvalidPurposeContext { required: ExtendedKeyPurpose::ServerAuth, .. } => {
            format!("is for another purpose: its extendedKeyUsage lacks serverAuth; {}", reissue("extendedKeyUsage=serverAuth"))
        }
        Bad::InvalidPurpose | Bad::InvalidPurposeContext { .. } => format!("is for another purpose: {}", reissue("extendedKeyUsage=serverAuth,clientAuth")),
        Bad::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            format!("or its CA has a key of an unsupported type, such as P-521: {NEW_KEY}")
        }
        Bad::UnsupportedSignatureAlgorithmContext { .. } => {
            format!("is signed with an unsupported algorithm, such as SHA-1, or by a P-521 key: sign it with `{SIGN} -sha256` and a CA with an RSA, P-256, or P-384 key")
        }
        Bad::ExpiredRevocationList | Bad::ExpiredRevocationListContext { .. } => {
            "cannot be checked, because the revocation list of its CA has expired: create a new one with `openssl ca -gencrl`".into()
        }
        Bad::UnhandledCriticalExtension => bad_form(&webpki::Error::UnsupportedCriticalExtension),
        Bad::Other(other) => bad_form(other.0.downcast_ref().unwrap_or(&webpki::Error::BadDer)),
        _ => bad_form(&webpki::Error::BadDer),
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
        Alert::CloseNotify => "the other side has closed the connection",
        Alert::ProtocolVersion => {
            "the other side does not speak TLS here, or does not support TLS 1.3"
        }
        Alert::HandshakeFailure => {
            "the other side supports none of the offered ciphers or key types"
        }
        alert => {
            let number = u8::from(alert);
            return format!("the other side ended the connection with the TLS alert {number}");
        }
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
