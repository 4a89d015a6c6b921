//! [`Certificates`]: the files with which simulated machines and clients use real TLS.
//!
//! TLS draws its own random numbers, but a run depends only on the length of each record. The keys
//! are therefore Ed25519 keys, whose signatures all have the same length.

use crate::shape::MAX_NODES;
use crate::sockets::{ip_of, name_of};
use crate::world::new_disk;
use beachdb_env::sim::SimDisk;
use beachdb_tls::NODE_NAME;
use beachdb_tls::{ClientTls, Identity};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use std::path::Path;
use std::sync::LazyLock;

pub const CA: &str = "/ca.pem";
pub const CERT: &str = "/host.pem";
pub const KEY: &str = "/host.key";

/// An Ed25519 key in PKCS #8 begins with these bytes (RFC 8410). Its 32 secret bytes follow.
const KEY_PREFIX: [u8; 16] = [48, 46, 2, 1, 0, 48, 5, 6, 3, 43, 101, 112, 4, 34, 4, 32];

/// A CA, and a certificate with its key for each host.
pub struct Certificates {
    ca: String,
    hosts: Vec<(String, String)>,
}

fn key(number: usize) -> KeyPair {
    let der = [&KEY_PREFIX[..], &[number as u8; 32]].concat();
    KeyPair::try_from(&der[..]).expect("any 32 bytes are a key")
}

impl Certificates {
    /// All runs have the same ones.
    pub fn get() -> &'static Self {
        static ALL: LazyLock<Certificates> = LazyLock::new(Certificates::issue);
        &ALL
    }

    fn issue() -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let ca = CertifiedIssuer::self_signed(params, key(0)).expect("the CA is valid");

        let issue = |host| {
            let names = [name_of(host), ip_of(host).to_string(), NODE_NAME.to_owned()];
            let mut params = CertificateParams::new(names).expect("the names are valid");
            let common_name = if host == MAX_NODES { "root".into() } else { name_of(host) };
            params.distinguished_name.push(DnType::CommonName, common_name);
            let key = key(host + 1);
            (params.signed_by(&key, &ca).expect("the CA can sign").pem(), key.serialize_pem())
        };
        Self { hosts: (0..=MAX_NODES).map(issue).collect(), ca: ca.pem() }
    }

    /// Writes the files of a host.
    pub fn install(&self, host: usize, disk: &SimDisk) {
        let (cert, key) = &self.hosts[host];
        for (path, text) in [(CA, &self.ca), (CERT, cert), (KEY, key)] {
            disk.write_file(path, text.as_bytes());
        }
    }

    /// The settings of the clients and of the operator.
    pub fn client(&self) -> ClientTls {
        let disk = new_disk(0);
        self.install(MAX_NODES, &disk);
        let identity = Identity { cert: CERT.into(), key: KEY.into() };
        ClientTls::load(&disk, Some(Path::new(CA)), Some(&identity), None).expect("they are valid")
    }
}
