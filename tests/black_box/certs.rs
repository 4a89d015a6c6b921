//! Certificates, made when they are needed.

use beachdb::client::Identity;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair,
};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// When certificates expire if nothing else is said, in seconds since 1970: the year 4000.
pub const NOT_AFTER_S: u64 = 64_060_588_800;

/// Who signs certificates; `file` has its own.
pub struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    dir: PathBuf,
    /// PEM.
    pub file: PathBuf,
}

impl Authority {
    /// A new one, whose files are in `dir`.
    pub fn new(dir: &Path, name: &str) -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate().expect("a key");
        let issuer = CertifiedIssuer::self_signed(params, key).expect("a certificate");
        let file = dir.join(format!("{name}.pem"));
        fs::write(&file, issuer.pem()).expect("written");
        Self { issuer, dir: dir.to_path_buf(), file }
    }

    /// A certificate for these names and its key, in `FILE.pem` and `FILE.key`.
    pub fn issue(&self, file: &str, names: &[&str]) -> Identity {
        self.issue_until(NOT_AFTER_S, file, names)
    }

    /// The same, for these purposes only.
    pub fn issue_for(
        &self,
        usages: &[ExtendedKeyUsagePurpose],
        file: &str,
        names: &[&str],
    ) -> Identity {
        self.issue_as(NOT_AFTER_S, usages, file, names)
    }

    /// The same for every purpose, valid for so many seconds after the beginning of 1970. After
    /// [`NOT_AFTER_S`], it is not valid yet.
    pub fn issue_until(&self, not_after_s: u64, file: &str, names: &[&str]) -> Identity {
        self.issue_as(not_after_s, &[], file, names)
    }

    fn issue_as(
        &self,
        not_after_s: u64,
        usages: &[ExtendedKeyUsagePurpose],
        file: &str,
        names: &[&str],
    ) -> Identity {
        let all: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let mut params = CertificateParams::new(all).expect("names");
        params.distinguished_name.push(DnType::CommonName, names[0]);
        params.extended_key_usages = usages.to_vec();
        params.not_after = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(not_after_s);
        if not_after_s > NOT_AFTER_S {
            params.not_before = rcgen::date_time_ymd(4000, 1, 1);
        }
        let key = KeyPair::generate().expect("a key");
        let certificate = params.signed_by(&key, &self.issuer).expect("a certificate");
        let path = |ending: &str| self.dir.join(format!("{file}.{ending}"));
        let identity = Identity { cert: path("pem"), key: path("key") };
        fs::write(&identity.cert, certificate.pem()).expect("written");
        fs::write(&identity.key, key.serialize_pem()).expect("written");
        identity
    }
}
