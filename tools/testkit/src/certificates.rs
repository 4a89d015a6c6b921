//! Certificates on a simulated disk.

use beachdb_env::sim::{self, SimHandles};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

/// A disk with `ca.pem`, and for each name `NAME.pem` and `NAME.key`.
pub fn files(names: &[&str]) -> SimHandles {
    let (_, handles) = sim::env(1);
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    handles.disk.write_file("/ca.pem", ca.pem().as_bytes());
    for name in names {
        let mut params = CertificateParams::new([format!("{name}.example")]).unwrap();
        params.distinguished_name.push(DnType::CommonName, *name);
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &ca).unwrap();
        handles.disk.write_file(format!("/{name}.pem"), certificate.pem().as_bytes());
        handles.disk.write_file(format!("/{name}.key"), key.serialize_pem().as_bytes());
    }
    handles
}
