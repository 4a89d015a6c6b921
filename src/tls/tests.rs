//! Two sessions that talk through memory, and files that are wrong.

use super::client::host;
use super::*;
use beachdb_base::limits::{TLS_HANDSHAKE_COST_BYTES, TLS_READ_BYTES};
use beachdb_env::sim::SimHandles;
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use rustls::ClientConfig;
use std::collections::VecDeque;
use std::io::{self, ErrorKind, IoSlice, Read, Write};
use testkit::certificates::files;

/// The paths under which `files` stores this name.
fn identity(name: &str) -> Identity {
    Identity { cert: format!("/{name}.pem").into(), key: format!("/{name}.key").into() }
}

/// One end of a socket that takes `capacity` more bytes and then would block.
#[derive(Default)]
struct End {
    inbound: VecDeque<u8>,
    outbound: VecDeque<u8>,
    capacity: usize,
    ended: bool,
}

impl Read for End {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.inbound.is_empty() && !self.ended {
            return Err(ErrorKind::WouldBlock.into());
        }
        self.inbound.read(out)
    }
}

impl Write for End {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.capacity == 0 {
            return Err(ErrorKind::WouldBlock.into());
        }
        let n = bytes.len().min(self.capacity);
        self.capacity -= n;
        self.outbound.extend(&bytes[..n]);
        Ok(n)
    }
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn comes_later(e: &io::Error) -> bool {
    matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted)
}

/// Carries everything between the two until nothing moves.
fn shake(client: &mut Session, server: &mut Session, ends: &mut [End; 2]) -> io::Result<()> {
    let quiet = |result: io::Result<usize>| match result {
        Err(e) if !comes_later(&e) => Err(e),
        _ => Ok(()),
    };
    for _ in 0..10 {
        let [c, s] = &mut *ends;
        c.capacity = usize::MAX;
        s.capacity = usize::MAX;
        client.flush(c)?;
        s.inbound.append(&mut c.outbound);
        quiet(server.read(s, &mut [0; 10]))?;
        c.inbound.append(&mut s.outbound);
        quiet(client.read(c, &mut [0; 10]))?;
    }
    assert!(!client.is_handshaking() && !server.is_handshaking());
    Ok(())
}

fn pair(handles: &SimHandles, client_name: Option<&str>) -> (Session, Session) {
    pair_of(handles, "alice", client_name)
}

/// The client shows the certificate of `client`.
fn pair_of(handles: &SimHandles, client: &str, client_name: Option<&str>) -> (Session, Session) {
    let disk = &handles.disk;
    let ca = Path::new("/ca.pem");
    let server = ServerTls::load(
        disk,
        &identity("beach"),
        Some(Clients { name: client_name, ..Clients::of(ca) }),
        &Policy { refuses_1_2: client_name.is_some(), ..Policy::default() },
    )
    .unwrap();
    let client = ClientTls::load(disk, Some(ca), Some(&identity(client)), None).unwrap();
    (client.connect("beach.example:7400").unwrap(), server.accept().unwrap())
}

#[test]
fn revoked_client_is_refused_and_others_are_accepted() {
    let disk = files(&["beach"]).disk;
    let authority = |name: &str| {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        rcgen::CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
    };
    let listed = authority("listed");
    let unlisted = authority("unlisted");
    let date = rcgen::date_time_ymd(2020, 1, 1);
    disk.write_file("/clients.pem", (listed.pem() + &unlisted.pem()).as_bytes());
    let revoked = rcgen::RevokedCertParams {
        serial_number: 2.into(),
        revocation_time: date,
        reason_code: None,
        invalidity_date: None,
    };
    let list = rcgen::CertificateRevocationListParams {
        this_update: date,
        next_update: rcgen::date_time_ymd(2020, 2, 1),
        crl_number: 1.into(),
        issuing_distribution_point: None,
        revoked_certs: vec![revoked],
        key_identifier_method: rcgen::KeyIdMethod::Sha256,
    };
    let [forged, foreign] =
        ["listed", "other"].map(|name| list.signed_by(&authority(name)).unwrap());
    let list = list.signed_by(&listed).unwrap();
    let clients =
        Clients { crl: Some(Path::new("/crl")), ..Clients::of(Path::new("/clients.pem")) };
    for file in [list.der().to_vec(), list.pem().unwrap().into_bytes()] {
        disk.write_file("/crl", &file);
        let server =
            ServerTls::load(&disk, &identity("beach"), Some(clients), &Default::default()).unwrap();
        for (serial, issuer, refusal) in
            [(1, &listed, ""), (2, &listed, "is revoked"), (1, &unlisted, "no revocation list")]
        {
            let mut params = CertificateParams::default();
            let key = KeyPair::generate().unwrap();
            let own = identity("own");
            params.serial_number = Some(serial.into());
            disk.write_file(&own.cert, params.signed_by(&key, issuer).unwrap().pem().as_bytes());
            disk.write_file(&own.key, key.serialize_pem().as_bytes());
            let client =
                ClientTls::load(&disk, Some(Path::new("/ca.pem")), Some(&own), None).unwrap();
            let mut client = client.connect("beach.example:7400").unwrap();
            let mut server = server.accept().unwrap();
            let error = shake(&mut client, &mut server, &mut Default::default())
                .err()
                .map(|e| e.to_string());
            assert_eq!(error.is_some(), !refusal.is_empty(), "{error:?}");
            assert!(error.as_ref().is_none_or(|error| error.contains(refusal)), "{error:?}");
        }
    }
    let load = |list: &rcgen::CertificateRevocationList| {
        disk.write_file("/crl", list.der());
        ServerTls::load(&disk, &identity("beach"), Some(clients), &Default::default())
    };
    let error = load(&forged).unwrap_err().to_string();
    assert!(error.starts_with("/crl: ") && error.contains("not its signature"), "{error}");
    // The issuer may be an intermediate CA, so only a reload can tell that a list is missing.
    let right = load(&list).unwrap();
    let foreign = load(&foreign).unwrap();
    assert!(foreign.has_lost_a_list(&right));
    assert!(!right.has_lost_a_list(&foreign) && !right.has_lost_a_list(&right));
    disk.write_file("/crl", list.pem().unwrap().repeat(2).as_bytes());
    assert!(
        ServerTls::load(&disk, &identity("beach"), Some(clients), &Default::default())
            .unwrap_err()
            .to_string()
            .contains("two lists")
    );
    disk.write_file("/crl", listed.pem().as_bytes());
    assert!(
        ServerTls::load(&disk, &identity("beach"), Some(clients), &Default::default())
            .unwrap_err()
            .to_string()
            .starts_with("/crl: ")
    );
}

/// A client that connects by address accepts a certificate for the server's name.
#[test]
fn who_is_dialed_by_his_address_shows_a_certificate_for_his_name() {
    let disk = files(&["beach"]).disk;
    let server = ServerTls::load(&disk, &identity("beach"), None, &Default::default()).unwrap();
    let client = ClientTls::load(&disk, Some(Path::new("/ca.pem")), None, None).unwrap();
    let client = client.calling("10.0.0.1:7400".to_owned(), "beach.example:7400");
    let mut client = client.connect("10.0.0.1:7400").unwrap();
    shake(&mut client, &mut server.accept().unwrap(), &mut Default::default()).unwrap();
}

/// Guarantee: T4
#[test]
fn every_byte_arrives_once_and_in_order_and_no_edge_is_waited_for_in_vain() {
    let handles = files(&["beach", "alice"]);
    for (capacity, len, ask) in
        [(1, 3_000, 1_000), (77, 50_000, 70_000), (5_000, 300_000, 1), (1 << 20, 900_000, 65_536)]
    {
        let len = if ask == 1 { 30_000 } else { len };
        let (mut client, mut server) = pair(&handles, None);
        let mut ends = [End::default(), End::default()];
        shake(&mut client, &mut server, &mut ends).unwrap();
        let said: Vec<u8> = (0..len).map(|n: u32| (n ^ (n >> 8)) as u8).collect();
        let mut sent = 0;
        let mut got = Vec::new();
        let mut out = vec![0; ask];
        let [c, s] = &mut ends;
        while got.len() < said.len() {
            c.capacity = capacity;
            match client.write(c, &[IoSlice::new(&said[sent..])]) {
                Ok(n) => sent += n,
                Err(e) => assert_eq!(e.kind(), ErrorKind::WouldBlock),
            }
            assert!(c.outbound.len() <= 2 * (64 << 10), "what it holds is bounded");
            s.inbound.append(&mut c.outbound);
            // One edge: reads as long as there may be more.
            loop {
                match server.read(s, &mut out) {
                    Ok(n) => got.extend_from_slice(&out[..n]),
                    Err(e) => assert!(comes_later(&e), "{e}"),
                }
                if !server.may_have_more() {
                    break;
                }
            }
            assert!(s.inbound.is_empty(), "bytes wait for an edge that does not come");
            let left = server.read(s, &mut out).map_err(|e| e.kind());
            assert_eq!(left, Err(ErrorKind::WouldBlock), "plaintext was left inside");
        }
        assert!(got == said, "capacity {capacity}");
    }
}

#[test]
fn an_end_that_was_said_is_an_end_and_a_cut_is_an_error() {
    let handles = files(&["beach", "alice"]);
    for said in [true, false] {
        let (mut client, mut server) = pair(&handles, None);
        let mut ends = [End::default(), End::default()];
        shake(&mut client, &mut server, &mut ends).unwrap();
        let [c, s] = &mut ends;
        client.write(c, &[IoSlice::new(b"DEL key")]).unwrap();
        if said {
            client.close(c).unwrap();
        }
        s.inbound.append(&mut c.outbound);
        s.ended = true;
        let mut out = [0; 100];
        assert_eq!(server.read(s, &mut out).unwrap(), 7);
        let end = server.read(s, &mut out).map_err(|e| e.kind());
        assert_eq!(end, if said { Ok(0) } else { Err(ErrorKind::UnexpectedEof) });
    }
}

/// Guarantee: T4
#[test]
fn one_read_takes_a_bounded_part_of_what_is_there_and_the_rest_needs_no_edge() {
    let handles = files(&["beach", "alice"]);
    for piece in [1, 60_000] {
        let (mut client, mut server) = pair(&handles, None);
        let mut ends = [End::default(), End::default()];
        shake(&mut client, &mut server, &mut ends).unwrap();
        let [c, s] = &mut ends;
        let mut sent = 0;
        // As if it never stopped: with one byte in each record, most of what comes is not
        // plaintext.
        while c.outbound.len() < 300_000 {
            sent += client.write(c, &[IoSlice::new(&vec![7; piece])]).unwrap();
        }
        s.inbound.append(&mut c.outbound);
        let mut got = 0;
        let mut out = vec![0; 1 << 20];
        loop {
            let before = s.inbound.len();
            match server.read(s, &mut out) {
                Ok(n) => got += n,
                Err(e) => assert!(comes_later(&e), "{e}"),
            }
            let took = before - s.inbound.len();
            assert!(took <= 2 * TLS_READ_BYTES, "{took} bytes at once");
            if !server.may_have_more() {
                break;
            }
        }
        assert_eq!((got, s.inbound.len()), (sent, 0), "piece {piece}");
    }
}

#[test]
fn a_socket_that_blocks_is_not_read_when_all_that_was_said_is_there() {
    let handles = files(&["beach", "alice"]);
    let (mut client, mut server) = pair(&handles, None);
    let mut ends = [End::default(), End::default()];
    shake(&mut client, &mut server, &mut ends).unwrap();
    let [c, s] = &mut ends;
    let mut out = vec![0; 16 << 10];
    for len in [4_096, 8_192, 16_384, 20_480].into_iter().flat_map(|end| end - 100..end + 100) {
        assert_eq!(server.write(s, &[IoSlice::new(&vec![7; len])]).unwrap(), len);
        c.inbound.append(&mut s.outbound);
        let mut got = 0;
        while got < len {
            match client.wait(c, &mut out) {
                Ok(n) => got += n,
                Err(e) => assert_eq!(e.kind(), ErrorKind::Interrupted, "{got} of {len} bytes"),
            }
        }
    }
}

#[test]
fn a_step_of_a_handshake_costs_as_much_as_reading_much() {
    let handles = files(&["beach", "alice"]);
    let (mut client, mut server) = pair(&handles, None);
    let [mut c, mut s] = [End::default(), End::default()];
    c.capacity = usize::MAX;
    s.capacity = usize::MAX;
    client.flush(&mut c).unwrap();
    // A part of a greeting costs its bytes only.
    s.inbound.extend(c.outbound.drain(..10));
    server.read(&mut s, &mut [0; 10]).unwrap_err();
    assert_eq!(server.cost(), 10);
    s.inbound.append(&mut c.outbound);
    server.read(&mut s, &mut [0; 10]).unwrap_err();
    assert!(server.cost() > TLS_HANDSHAKE_COST_BYTES && server.may_have_more());
    server.read(&mut s, &mut [0; 10]).unwrap_err();
    assert!(server.cost() == 0 && !server.may_have_more());
}

/// Guarantee: U6
#[test]
fn a_certificate_is_for_its_alternative_names_and_a_wildcard_for_nobody() {
    let handles = files(&["beach", "Alice", "*.beach"]);
    for (client, names) in [("Alice", &["alice.example"][..]), ("*.beach", &[])] {
        let (mut client, mut server) = pair_of(&handles, client, None);
        let mut ends = [End::default(), End::default()];
        assert_eq!(server.peer_names(), [""; 0]);
        shake(&mut client, &mut server, &mut ends).unwrap();
        assert_eq!(server.peer_names(), names);
    }
}

#[test]
fn a_client_of_the_right_authority_is_refused_without_the_right_alternative_name() {
    let handles = files(&["beach", "alice"]);
    let (mut client, mut server) = pair(&handles, Some("ALICE.example"));
    let mut ends = [End::default(), End::default()];
    shake(&mut client, &mut server, &mut ends).unwrap();
    // The first one is its common name.
    for name in ["alice", "bob"] {
        let (mut client, mut server) = pair(&handles, Some(name));
        let mut ends = [End::default(), End::default()];
        let refused = shake(&mut client, &mut server, &mut ends).unwrap_err().to_string();
        let why = "the other side's certificate is for alice.example, but";
        assert_eq!(refused, format!("{why} {name} was expected"));
        let [c, s] = &mut ends;
        c.inbound.append(&mut s.outbound);
        let told = client.read(c, &mut [0; 10]).unwrap_err().to_string();
        assert_eq!(told, "the other side does not accept the certificate it received");
    }
}

/// Guarantee: T6
#[test]
fn of_a_chain_the_certificate_counts_that_expires_first_whatever_it_is_for() {
    let disk = files(&["beach"]).disk;
    let own = identity("beach");
    let not_after_s =
        || ServerTls::load(&disk, &own, None, &Default::default()).unwrap().not_after_s();
    // The year 4096, if rcgen is told nothing else.
    assert_eq!(not_after_s(), Some(67_090_118_400));
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.not_after = rcgen::date_time_ymd(2030, 1, 1);
    let other = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
    let chain = [disk.read_file(&own.cert).unwrap(), other.pem().into_bytes()].concat();
    disk.write_file(&own.cert, &chain);
    assert_eq!(not_after_s(), Some(1_893_456_000));
}

#[test]
fn files_that_are_wrong_are_named_and_never_quoted() {
    let handles = files(&["beach", "alice"]);
    handles.disk.write_file("/empty.pem", b"");
    handles
        .disk
        .write_file("/secret.key", b"-----BEGIN PRIVATE KEY-----\nc2VjcmV0\n-----BEGIN secret");
    let load = |cert: &str, key: &str| {
        let identity = Identity { cert: cert.into(), key: key.into() };
        ServerTls::load(&handles.disk, &identity, None, &Default::default())
            .map(|_| ())
            .unwrap_err()
            .to_string()
    };
    for (cert, key, why) in [
        ("/nowhere.pem", "/beach.key", "/nowhere.pem"),
        ("/empty.pem", "/beach.key", "/empty.pem: the file contains no certificate"),
        ("/beach.pem", "/beach.pem", "/beach.pem: the file contains no private key"),
        ("/beach.pem", "/secret.key", "/secret.key: the file contains no private key"),
        (
            "/beach.pem",
            "/alice.key",
            "/alice.key: it is not the key of the certificate in /beach.pem",
        ),
    ] {
        let told = load(cert, key);
        assert!(told.contains(why) && !told.contains("c2VjcmV0"), "{told}");
    }
    let key = String::from_utf8(handles.disk.read_file("/beach.key").unwrap()).unwrap();
    let locked = key.replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY");
    handles.disk.write_file("/locked.key", locked.as_bytes());
    handles.disk.write_file("/binary.pem", b"\x30\x82\x01\x0a\x02\x82");
    assert!(load("/beach.pem", "/locked.key").contains("encrypted with a password"));
    assert!(load("/binary.pem", "/beach.key").contains("/binary.pem: the file is binary, DER"));
    assert!(load("/beach.key", "/beach.pem").contains("are the two files swapped?"));
    assert!(server_name("no name").is_err());
    assert_eq!([host("a:1"), host("[::1]:2"), host("10.0.0.1:3")], ["a", "::1", "10.0.0.1"]);
}

#[test]
fn pem_files_are_read_however_they_were_saved() {
    let disk = files(&["beach"]).disk;
    let own = identity("beach");
    let text = |path: &Path| String::from_utf8(disk.read_file(path).unwrap()).unwrap();
    let cert = text(&own.cert);
    let key = text(&own.key);
    let windows = |text: &str| format!("\u{feff}{}\r\n", text.replace('\n', "\r\n"));
    let utf16 = |text: &str| -> Vec<u8> {
        windows(text).encode_utf16().flat_map(u16::to_le_bytes).collect()
    };
    let marked = [&cert, &key].map(|text| windows(text).into_bytes());
    for [cert, key] in [marked, [&cert, &key].map(|text| utf16(text))] {
        disk.write_file(&own.cert, &cert);
        disk.write_file(&own.key, &key);
        ServerTls::load(&disk, &own, None, &Default::default()).unwrap();
    }
}

#[test]
fn a_server_certificate_permits_what_it_is_used_for() {
    use rcgen::ExtendedKeyUsagePurpose::{Any, ClientAuth, ServerAuth};
    let disk = files(&[]).disk;
    let own = identity("own");
    let key = KeyPair::generate().unwrap();
    disk.write_file(&own.key, key.serialize_pem().as_bytes());
    let ca = Some(Path::new("/ca.pem"));
    for (usages, as_server, as_node) in [
        (&[][..], "", ""),
        (&[ServerAuth, ClientAuth], "", ""),
        (&[ServerAuth], "", "lacks clientAuth"),
        (&[ClientAuth], "lacks serverAuth", "lacks serverAuth"),
        (&[Any], "lacks serverAuth", "lacks serverAuth and clientAuth"),
    ] {
        let mut params = CertificateParams::new(["own.example".to_owned()]).unwrap();
        params.extended_key_usages = usages.to_vec();
        disk.write_file(&own.cert, params.self_signed(&key).unwrap().pem().as_bytes());
        for (name, why) in [(None, as_server), (Some("own.example"), as_node)] {
            match ServerTls::load(
                &disk,
                &own,
                ca.map(|ca| Clients { name, ..Clients::of(ca) }),
                &Default::default(),
            ) {
                Ok(_) => assert_eq!(why, "", "{usages:?}"),
                Err(e) => {
                    let told = e.to_string();
                    assert!(told.starts_with("/own.pem: ") && !why.is_empty(), "{told}");
                    assert!(told.contains(why), "{told}");
                }
            }
        }
    }
}

#[test]
fn tls_1_2_is_only_for_clients() {
    let handles = files(&["beach", "alice"]);
    for (name, is_accepted) in [(None, true), (Some("alice.example"), false)] {
        let (chain, key) = read_identity(&handles.disk, &identity("alice")).unwrap();
        let config = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS12])
            .unwrap()
            .with_root_certificates(read_authorities(&handles.disk, Path::new("/ca.pem")).unwrap())
            .with_client_auth_cert(chain, key)
            .unwrap();
        let old = ClientTls::with_config(&handles.disk, config);
        let mut client = old.connect("beach.example:7400").unwrap();
        let mut server = pair(&handles, name).1;
        let shaken = shake(&mut client, &mut server, &mut [End::default(), End::default()]);
        assert_eq!(shaken.is_ok(), is_accepted, "{shaken:?}");
    }
}

#[test]
fn key_exchange_uses_p384_only_without_a_choice() {
    use rustls::NamedGroup::{X25519, secp384r1};
    let handles = files(&["beach", "alice"]);
    for version in rustls::ALL_VERSIONS {
        for offered in [&[X25519, secp384r1][..], &[secp384r1]] {
            let mut provider = provider();
            Arc::make_mut(&mut provider).kx_groups.retain(|it| offered.contains(&it.name()));
            let (chain, key) = read_identity(&handles.disk, &identity("alice")).unwrap();
            let roots = read_authorities(&handles.disk, Path::new("/ca.pem")).unwrap();
            let config = ClientConfig::builder_with_provider(provider)
                .with_protocol_versions(&[version])
                .unwrap()
                .with_root_certificates(roots)
                .with_client_auth_cert(chain, key)
                .unwrap();
            let tls = ClientTls::with_config(&handles.disk, config);
            let mut client = tls.connect("beach.example:7400").unwrap();
            let mut server = pair(&handles, None).1;
            shake(&mut client, &mut server, &mut [End::default(), End::default()]).unwrap();
            assert_eq!(server.group(), Some(offered[0]));
        }
    }
}

#[test]
fn ca_as_end_certificate_is_explained() {
    let handles = files(&[]);
    let chain = read_certificates(&handles.disk, Path::new("/ca.pem")).unwrap();
    let roots = Arc::new(read_authorities(&handles.disk, Path::new("/ca.pem")).unwrap());
    let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider()).build().unwrap();
    let now = UnixTime::since_unix_epoch(Duration::from_secs(not_after_s(&chain[0]).unwrap()));
    let why = explain(&verifier.verify_client_cert(&chain[0], &[], now).unwrap_err());
    assert!(why.contains("belongs to a CA") && why.contains("`openssl x509 -req"), "{why}");
}
