//! Certificate verification, tested with complete in-memory TLS handshakes.

use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ClientConnection, Error, ServerConfig, ServerConnection};
use rustls::{HandshakeKind, SupportedProtocolVersion, version};
use spanmq_tls::{ClientTrust, Identity, ServerTrust, Source, certificates, explain};

const VERSION_1: &str = include_str!("../data/version-1.pem");
const VERSION_1_KEY: &str = include_str!("../data/version-1.key");

struct Pair {
    pem: String,
    own: CertifiedKey,
    issuer: Issuer<'static, KeyPair>,
}

fn identity(certificate: &str, key: &str) -> CertifiedKey {
    let (certificate, key) = (Source::Text(certificate), Source::Text(key));
    let identity = Identity { certificate, key, password: None, authorities: None };
    identity.load(&spanmq_tls::provider()).unwrap()
}

impl Pair {
    /// A self-signed CA certificate for the given host names, like those of `openssl req -x509`.
    fn self_signed(names: &[&str], change: impl Fn(&mut CertificateParams)) -> Self {
        let names: Vec<String> = names.iter().map(ToString::to_string).collect();
        let mut params = CertificateParams::new(names).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        change(&mut params);
        let key = KeyPair::generate().unwrap();
        let pem = params.self_signed(&key).unwrap().pem();
        let own = identity(&pem, &key.serialize_pem());
        Self { pem, own, issuer: Issuer::new(params, key) }
    }

    fn der(&self) -> Vec<CertificateDer<'static>> {
        certificates(Source::Text(&self.pem)).unwrap()
    }
}

fn trusting(authorities: Vec<CertificateDer<'static>>) -> ServerTrust {
    ServerTrust::new(authorities, &spanmq_tls::provider()).unwrap()
}

/// Runs an in-memory handshake and returns the client's and the server's result.
fn handshake(
    trust: ServerTrust,
    server: &CertifiedKey,
    client: Option<(&CertifiedKey, ClientTrust)>,
    version: &'static SupportedProtocolVersion,
) -> (Result<(), Error>, Result<(), Error>) {
    let provider = spanmq_tls::provider();
    let builder = ClientConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&[version])
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(trust));
    let config = match &client {
        None => builder.with_no_client_auth(),
        Some((own, _)) => {
            let own = SingleCertAndKey::from((*own).clone());
            builder.with_client_cert_resolver(Arc::new(own))
        }
    };
    let name = ServerName::try_from("localhost").unwrap();
    let mut one = ClientConnection::new(Arc::new(config), name).unwrap();
    let builder =
        ServerConfig::builder_with_provider(provider).with_protocol_versions(&[version]).unwrap();
    let builder = match client {
        None => builder.with_no_client_auth(),
        Some((_, trust)) => builder.with_client_cert_verifier(Arc::new(trust)),
    };
    let own = Arc::new(SingleCertAndKey::from(server.clone()));
    let mut other = ServerConnection::new(Arc::new(builder.with_cert_resolver(own))).unwrap();
    exchange(&mut one, &mut other)
}

fn exchange(
    one: &mut ClientConnection,
    other: &mut ServerConnection,
) -> (Result<(), Error>, Result<(), Error>) {
    let (mut of_client, mut of_server) = (Ok(()), Ok(()));
    for _ in 0..4 {
        let mut bytes = Vec::new();
        while one.wants_write() {
            one.write_tls(&mut bytes).unwrap();
        }
        let mut unread = &bytes[..];
        while !unread.is_empty() && of_server.is_ok() {
            other.read_tls(&mut unread).unwrap();
            of_server = other.process_new_packets().map(|_| ());
        }
        bytes = Vec::new();
        while other.wants_write() {
            other.write_tls(&mut bytes).unwrap();
        }
        let mut unread = &bytes[..];
        while !unread.is_empty() && of_client.is_ok() {
            one.read_tls(&mut unread).unwrap();
            of_client = one.process_new_packets().map(|_| ());
        }
    }
    (of_client, of_server)
}

const BOTH: [&SupportedProtocolVersion; 2] = [&version::TLS12, &version::TLS13];

#[test]
fn pinned_self_signed_server_certificate_is_accepted() {
    let server = Pair::self_signed(&["localhost"], |_| {});
    for version in BOTH {
        let (client, _) = handshake(trusting(server.der()), &server.own, None, version);
        assert_eq!(client, Ok(()));
    }
}

#[test]
fn pinning_rejects_wrong_name_expired_and_other_certificates() {
    let elsewhere = Pair::self_signed(&["elsewhere"], |_| {});
    let (client, _) = handshake(trusting(elsewhere.der()), &elsewhere.own, None, &version::TLS13);
    assert!(client.unwrap_err().to_string().contains("elsewhere"));
    let any_name = trusting(elsewhere.der()).any_name(true);
    assert_eq!(handshake(any_name, &elsewhere.own, None, &version::TLS13).0, Ok(()));

    let expired = Pair::self_signed(&["localhost"], |params| {
        params.not_after = rcgen::date_time_ymd(2001, 1, 1);
    });
    let (client, _) = handshake(trusting(expired.der()), &expired.own, None, &version::TLS13);
    assert!(client.unwrap_err().to_string().contains("expired"));

    let stranger = Pair::self_signed(&["localhost"], |params| {
        params.distinguished_name.push(rcgen::DnType::CommonName, "stranger");
    });
    let (client, _) = handshake(trusting(elsewhere.der()), &stranger.own, None, &version::TLS13);
    assert_eq!(client, Err(rustls::CertificateError::UnknownIssuer.into()));
}

#[test]
fn x509_v1_certificate_is_accepted_if_verification_is_off_or_it_is_pinned() {
    let own = identity(VERSION_1, VERSION_1_KEY);
    for version in BOTH {
        let anybody = ServerTrust::anybody(&spanmq_tls::provider());
        assert_eq!(handshake(anybody, &own, None, version).0, Ok(()));
        let trusted = || trusting(certificates(Source::Text(VERSION_1)).unwrap());
        assert_eq!(handshake(trusted().any_name(true), &own, None, version).0, Ok(()));
        // With the host name check on, expect the handshake to fail, because a version 1
        // certificate has no subjectAltName.
        let error = explain(&handshake(trusted(), &own, None, version).0.unwrap_err());
        assert!(error.contains("version 1") && error.contains("openssl x509 -req"), "{error}");
    }
}

#[test]
fn error_explains_a_missing_subject_alt_name() {
    let authority = Pair::self_signed(&[], |_| {});
    let key = KeyPair::generate().unwrap();
    let params = CertificateParams::new(vec![]).unwrap();
    let pem = params.signed_by(&key, &authority.issuer).unwrap().pem();
    let own = identity(&pem, &key.serialize_pem());
    let (client, _) = handshake(trusting(authority.der()), &own, None, &version::TLS13);
    let error = explain(&client.unwrap_err());
    assert!(error.contains("subjectAltName=DNS:"), "{error}");
}

#[test]
fn client_certificates_can_be_pinned_too() {
    let server = Pair::self_signed(&["localhost"], |_| {});
    let client = Pair::self_signed(&[], |_| {});
    let trust = |authorities| ClientTrust::new(authorities, true, &spanmq_tls::provider()).unwrap();
    let own = identity(VERSION_1, VERSION_1_KEY);
    for version in BOTH {
        let asked = |key, trust| {
            handshake(trusting(server.der()), &server.own, Some((key, trust)), version)
        };
        assert_eq!(asked(&client.own, trust(client.der())).1, Ok(()));
        assert!(asked(&client.own, trust(server.der())).1.is_err());
        let pinned = certificates(Source::Text(VERSION_1)).unwrap();
        assert_eq!(asked(&own, trust(pinned)).1, Ok(()));
        let error = explain(&asked(&own, trust(server.der())).1.unwrap_err());
        assert!(error.contains("version 1"), "{error}");
    }
}

#[test]
fn pinned_certificate_that_is_no_ca_cannot_sign_another() {
    let other = Pair::self_signed(&["localhost"], |params| {
        params.distinguished_name.push(rcgen::DnType::CommonName, "other");
    });
    let ca = IsCa::Ca(BasicConstraints::Unconstrained);
    for (is_ca, may_sign) in [(IsCa::ExplicitNoCa, false), (IsCa::NoCa, true), (ca, true)] {
        let pinned = Pair::self_signed(&["localhost"], |params| params.is_ca = is_ca);
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        params.distinguished_name.push(rcgen::DnType::CommonName, "admin");
        let pem = params.signed_by(&key, &pinned.issuer).unwrap().pem();
        let signed = identity(&pem, &key.serialize_pem());
        for trusted in [pinned.der(), [pinned.der(), other.der()].concat()] {
            for (shown, expected) in [(&pinned.own, true), (&signed, may_sign)] {
                let provider = spanmq_tls::provider();
                let client = (shown, ClientTrust::new(trusted.clone(), true, &provider).unwrap());
                let (_, as_client) =
                    handshake(trusting(other.der()), &other.own, Some(client), &version::TLS13);
                let (as_server, _) =
                    handshake(trusting(trusted.clone()), shown, None, &version::TLS13);
                assert_eq!([as_client.is_ok(), as_server.is_ok()], [expected; 2], "{is_ca:?}");
            }
        }
    }
}

#[test]
fn unusable_client_key_is_not_blamed_on_the_ca() {
    let [server, client] = [(); 2].map(|()| Pair::self_signed(&["localhost"], |_| {}));
    let shown = CertifiedKey::new(client.der(), server.own.key.clone());
    for version in BOTH {
        let trust = ClientTrust::new(client.der(), true, &spanmq_tls::provider()).unwrap();
        let (_, result) =
            handshake(trusting(server.der()), &server.own, Some((&shown, trust)), version);
        assert!(explain(&result.unwrap_err()).starts_with("its own key"));
    }
}

/// Lets a full handshake accept a certificate that has expired since.
#[derive(Debug)]
struct Year2000;

impl rustls::time_provider::TimeProvider for Year2000 {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(std::time::Duration::from_hours(30 * 366 * 24)))
    }
}

fn second_handshake(client: &Pair, version: &'static SupportedProtocolVersion) -> HandshakeKind {
    let (provider, server) = (spanmq_tls::provider(), Pair::self_signed(&["localhost"], |_| {}));
    let trust = ClientTrust::new(client.der(), true, &provider).unwrap();
    let mut of_server = ServerConfig::builder_with_details(provider.clone(), Arc::new(Year2000))
        .with_protocol_versions(&[version])
        .unwrap()
        .with_client_cert_verifier(Arc::new(trust))
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(server.own.clone())));
    of_server.session_storage = spanmq_tls::sessions_until_expiry();
    let of_client = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[version])
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(trusting(server.der())))
        .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(client.own.clone())));
    let (of_client, of_server) = (Arc::new(of_client), Arc::new(of_server));
    let [_, second] = [(); 2].map(|()| {
        let name = ServerName::try_from("localhost").unwrap();
        let mut one = ClientConnection::new(of_client.clone(), name).unwrap();
        let mut other = ServerConnection::new(of_server.clone()).unwrap();
        assert_eq!(exchange(&mut one, &mut other), (Ok(()), Ok(())));
        other.handshake_kind().unwrap()
    });
    second
}

#[test]
fn session_is_resumed_only_until_the_client_certificate_expires() {
    let valid = Pair::self_signed(&["device"], |_| {});
    let expired = Pair::self_signed(&["device"], |params| {
        params.not_after = rcgen::date_time_ymd(2001, 1, 1);
    });
    for version in BOTH {
        assert_eq!(second_handshake(&valid, version), HandshakeKind::Resumed);
        assert_eq!(second_handshake(&expired, version), HandshakeKind::Full);
    }
}

#[test]
fn device_connects_although_the_trusted_subjects_exceed_a_handshake_message() {
    let server = Pair::self_signed(&["localhost"], |_| {});
    let device = |number| {
        Pair::self_signed(&[], |it| {
            it.is_ca = IsCa::ExplicitNoCa;
            it.distinguished_name.push(rcgen::DnType::CommonName, format!("{number:0>1000}"));
        })
    };
    let devices = Vec::from_iter((0..70).map(device));
    for version in BOTH {
        let all = devices.iter().flat_map(Pair::der).collect();
        let trust = ClientTrust::new(all, true, &spanmq_tls::provider()).unwrap();
        let client = Some((&devices[7].own, trust));
        assert_eq!(
            handshake(trusting(server.der()), &server.own, client, version),
            (Ok(()), Ok(()))
        );
    }
}
