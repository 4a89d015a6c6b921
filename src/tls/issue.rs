//! Creates certificates with P-256 keys. All times count from 1970.

use crate::{NODE_NAME, names};
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::time::Duration;

const DAY: Duration = Duration::from_hours(24);
/// The prefix of a CA's name. The rest makes it unique, which revocation lists need.
const AUTHORITY_NAME: &str = "BeachDB CA";
/// The lifetime of a CA, and of a self-signed certificate.
const LONG_DAYS: u32 = 20 * 365;

/// A certificate and its private key, as PEM.
#[expect(missing_docs, reason = "the names describe the fields")]
pub struct Issued {
    pub cert: String,
    pub key: String,
}

/// A certificate authority with its key.
pub struct Authority(Issuer<'static, KeyPair>);

fn failed(error: rcgen::Error) -> String {
    format!("cannot create a certificate: {error}")
}

/// rcgen's default is P-384, with which a handshake costs several times as much.
fn new_key() -> Result<KeyPair, String> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(failed)
}

fn params(
    common_name: &str,
    names: &[&str],
    now: Duration,
    days: u32,
) -> Result<CertificateParams, String> {
    for name in names {
        crate::server_name(name).map_err(|error| error.to_string())?;
    }
    let names: Vec<String> = names.iter().copied().map(str::to_owned).collect();
    let mut params = CertificateParams::new(names).map_err(failed)?;
    params.distinguished_name.push(DnType::CommonName, common_name);

    // Another machine's clock may be behind.
    let now = rcgen::date_time_ymd(1970, 1, 1) + now;
    params.not_before = now - DAY;
    params.not_after = now + DAY * days;
    Ok(params)
}

fn authority_name(key: &KeyPair) -> String {
    let end = key.public_key_raw().last_chunk().expect("a public key has over four bytes");
    format!("{AUTHORITY_NAME} {:08x}", u32::from_be_bytes(*end))
}

fn authority_params(name: &str, now: Duration) -> Result<CertificateParams, String> {
    let mut params = params(name, &[], now, LONG_DAYS)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

fn sign_with_own_key(params: &CertificateParams, key: &KeyPair) -> Result<Issued, String> {
    Ok(Issued { cert: params.self_signed(key).map_err(failed)?.pem(), key: key.serialize_pem() })
}

/// A certificate without a CA. It omits the hosts that no certificate can contain.
pub fn self_signed(hosts: &[&str], now: Duration) -> Result<Issued, String> {
    let hosts: Vec<_> = hosts.iter().copied().filter(|it| crate::server_name(it).is_ok()).collect();
    sign_with_own_key(&params("BeachDB", &hosts, now, LONG_DAYS)?, &new_key()?)
}

impl Authority {
    /// The files of a new CA.
    pub fn create(now: Duration) -> Result<Issued, String> {
        let key = new_key()?;
        sign_with_own_key(&authority_params(&authority_name(&key), now)?, &key)
    }

    /// Takes the files of [`Authority::create`].
    pub fn open(files: &Issued) -> Result<Self, String> {
        let cert =
            CertificateDer::from_pem_slice(files.cert.as_bytes()).map_err(|e| e.to_string())?;
        let foreign = "another program has created this CA, so use that program";
        let name =
            names::common(&cert).filter(|it| it.starts_with(AUTHORITY_NAME)).ok_or(foreign)?;

        let key = KeyPair::from_pem(&files.key).map_err(|e| format!("its key is invalid: {e}"))?;
        let public = key.public_key_raw();
        if !cert.windows(public.len()).any(|part| part == public) {
            return Err("the key belongs to a different CA".into());
        }
        if name != AUTHORITY_NAME && name != authority_name(&key) {
            return Err(foreign.into());
        }
        Ok(Self(Issuer::new(authority_params(&name, Duration::ZERO)?, key)))
    }

    /// A certificate for both ports of the node with these hosts. There must be at least one.
    pub fn issue_node(&self, hosts: &[&str], now: Duration, days: u32) -> Result<Issued, String> {
        let names = [hosts, &[NODE_NAME]].concat();
        self.sign(params(hosts[0], &names, now, days)?, vec![ServerAuth, ClientAuth])
    }

    /// A certificate with which a client logs in.
    pub fn issue_client(&self, name: &str, now: Duration, days: u32) -> Result<Issued, String> {
        if name.trim_end_matches('.').eq_ignore_ascii_case(NODE_NAME) {
            return Err(format!("a client with the name {NODE_NAME} could act as a node"));
        }
        self.sign(params(name, &[name], now, days)?, vec![ClientAuth])
    }

    fn sign(
        &self,
        mut params: CertificateParams,
        usages: Vec<ExtendedKeyUsagePurpose>,
    ) -> Result<Issued, String> {
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = usages;
        params.use_authority_key_identifier_extension = true;

        let key = new_key()?;
        let cert = params.signed_by(&key, &self.0).map_err(failed)?;
        Ok(Issued { cert: cert.pem(), key: key.serialize_pem() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_ca_has_its_own_name() {
        let name = || {
            let files = Authority::create(DAY).unwrap();
            Authority::open(&files).unwrap();
            names::common(&CertificateDer::from_pem_slice(files.cert.as_bytes()).unwrap()).unwrap()
        };
        assert_ne!(name(), name());

        let similar = authority_params("BeachDB CA prod", DAY).unwrap();
        assert!(
            Authority::open(&sign_with_own_key(&similar, &new_key().unwrap()).unwrap()).is_err()
        );
    }

    #[test]
    fn new_keys_are_p256_even_under_a_p384_ca() {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384).unwrap();
        let cert = authority_params(AUTHORITY_NAME, DAY).unwrap().self_signed(&key).unwrap().pem();
        let ca = Authority::open(&Issued { cert, key: key.serialize_pem() }).unwrap();

        for issued in [
            Authority::create(DAY),
            self_signed(&["a"], DAY),
            ca.issue_node(&["a"], DAY, 1),
            ca.issue_client("a", DAY, 1),
        ] {
            let key = KeyPair::from_pem(&issued.unwrap().key).unwrap();
            assert_eq!(key.algorithm(), &rcgen::PKCS_ECDSA_P256_SHA256);
        }
    }
}
