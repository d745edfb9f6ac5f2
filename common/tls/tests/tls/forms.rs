//! Certificates and keys in the forms in which people have them.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use rustls::crypto::ring::default_provider;
use rustls::pki_types::CertificateDer;
use rustls::sign::CertifiedKey;
use spanmq_tls::{BadFile, Identity, Source, certificates};

const VERSION_1: &str = include_str!("../data/version-1.pem");
const VERSION_1_KEY: &str = include_str!("../data/version-1.key");

/// `openssl genpkey -algorithm ed25519 -aes-256-cbc -pass pass:right`
const ENCRYPTED: &str = "-----BEGIN ENCRYPTED PRIVATE KEY-----
MIGbMFcGCSqGSIb3DQEFDTBKMCkGCSqGSIb3DQEFDDAcBAigLqigkttoRAICCAAw
DAYIKoZIhvcNAgkFADAdBglghkgBZQMEASoEEACOLCH5eSKbXfyE4Vg+pdwEQHrd
BeNQ/uXz+TwNHcsmam6wkZxiFrWhfRaBtURfUvSYv3Q2fJyykhrizD/LhfRe8242
QBCDFyqgyxcFZoIFCYI=
-----END ENCRYPTED PRIVATE KEY-----";

fn pair() -> (String, String) {
    let key = rcgen::KeyPair::generate().unwrap();
    let params = rcgen::CertificateParams::new(vec!["localhost".into()]).unwrap();
    (params.self_signed(&key).unwrap().pem(), key.serialize_pem())
}

fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    format!("\u{feff}{text}").encode_utf16().flat_map(bytes).collect()
}

/// The same PEM text as it is saved, pasted and handed around.
fn forms(pem: &str) -> Vec<(&'static str, Vec<u8>)> {
    let indented = pem.lines().fold(String::new(), |mut out, line| {
        writeln!(out, "    {line} ").unwrap();
        out
    });
    vec![
        ("as it is", pem.into()),
        ("CRLF", pem.replace('\n', "\r\n").into()),
        ("CR", pem.replace('\n', "\r").into()),
        ("a byte-order mark", format!("\u{feff}{pem}").into()),
        ("UTF-16 LE", utf16(pem, u16::to_le_bytes)),
        ("UTF-16 BE", utf16(pem, u16::to_be_bytes)),
        ("indented", indented.into()),
        ("on one line", pem.replace('\n', " ").into()),
        ("line ends written out", pem.trim().replace('\n', "\\n").into()),
        ("no line end at the end", pem.trim().into()),
        ("text around it", [b"Bag Attributes: Gr\xf6\xdfe\n", pem.as_bytes(), b"\nbye"].concat()),
    ]
}

fn file(dir: &tempfile::TempDir, name: &str, bytes: &[u8]) -> PathBuf {
    let path = dir.path().join(name);
    std::fs::write(&path, bytes).unwrap();
    path
}

fn load(certificate: &Path, key: &Path, password: Option<&str>) -> Result<CertifiedKey, BadFile> {
    let (certificate, key) = (Source::File(certificate), Source::File(key));
    Identity { certificate, key, password, authorities: None }.load(&default_provider())
}

#[test]
fn every_form_of_pem_holds_the_same_certificate_and_key() {
    let dir = tempfile::tempdir().unwrap();
    let (certificate, key) = pair();
    for ((form, certificate), (_, key)) in forms(&certificate).into_iter().zip(forms(&key)) {
        let certificate = file(&dir, "cert.pem", &certificate);
        let key = file(&dir, "key.pem", &key);
        let loaded = load(&certificate, &key, None);
        assert!(loaded.is_ok(), "{form}: {}", loaded.unwrap_err());
    }
}

#[test]
fn der_and_old_labels_are_certificates_too() {
    let (pem, _) = pair();
    let dir = tempfile::tempdir().unwrap();
    let found = |name: &str, bytes: &[u8]| certificates(Source::File(&file(&dir, name, bytes)));
    let plain = found("a.pem", pem.as_bytes()).unwrap();
    assert_eq!(found("a.cer", &plain[0]).unwrap(), plain);
    let old = pem.replace("CERTIFICATE", "X509 CERTIFICATE");
    assert_eq!(found("old.pem", old.as_bytes()).unwrap(), plain);
    // What OpenSSL adds to say what it trusts a certificate for.
    let more = CertificateDer::from([&*plain[0], &[0x30, 0]].concat());
    let trusted = base64_pem("TRUSTED CERTIFICATE", &more);
    assert_eq!(found("trusted.pem", trusted.as_bytes()).unwrap(), plain);
}

fn base64_pem(label: &str, der: &[u8]) -> String {
    let digits = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let body = der.chunks(3).fold(String::new(), |mut out, chunk| {
        let word = (0..3).fold(0, |word, at| word << 8 | u32::from(*chunk.get(at).unwrap_or(&0)));
        for digit in 0..4 {
            let value = (word >> (18 - 6 * digit)) & 63;
            out.push(if digit <= chunk.len() { digits[value as usize].into() } else { '=' });
        }
        out
    });
    format!("-----BEGIN {label}-----\n{body}\n-----END {label}-----\n")
}

#[test]
fn one_file_may_hold_everything_in_any_order() {
    let (certificate, key) = pair();
    let (stranger, _) = pair();
    let dir = tempfile::tempdir().unwrap();
    let all = file(&dir, "all.pem", format!("{stranger}{key}{certificate}").as_bytes());
    let loaded = load(&all, &all, None).unwrap();
    let own = certificates(Source::Text(&certificate)).unwrap();
    assert_eq!(loaded.cert[0], own[0]);
    assert_eq!(loaded.cert.len(), 2);
}

#[test]
fn a_certificate_of_version_1_can_be_shown() {
    let source = |text| Source::Text(text);
    let identity = |key| Identity {
        certificate: source(VERSION_1),
        key: source(key),
        password: None,
        authorities: None,
    };
    assert!(identity(VERSION_1_KEY).load(&default_provider()).is_ok());
    let (_, other) = pair();
    let error = identity(&other).load(&default_provider()).unwrap_err().to_string();
    assert!(error.contains("does not belong to the certificate"), "{error}");
}

#[test]
fn what_cannot_be_used_is_named_with_the_way_out() {
    let (certificate, key) = pair();
    let dir = tempfile::tempdir().unwrap();
    let good =
        (file(&dir, "cert.pem", certificate.as_bytes()), file(&dir, "key.pem", key.as_bytes()));
    let old = "-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\n\nAAAA\n-----END RSA PRIVATE KEY-----\n";
    let (other_certificate, _) = pair();
    let cut = &certificate[..certificate.len() / 2];
    let request = certificate.replace("CERTIFICATE", "CERTIFICATE REQUEST");
    let cases: [(bool, &[u8], &str); 12] = [
        (false, ENCRYPTED.as_bytes(), "openssl pkey -in OLD -out NEW"),
        (false, old.as_bytes(), "openssl pkey -in OLD -out NEW"),
        (false, certificate.as_bytes(), "holds no private key, only: CERTIFICATE"),
        (false, b"", "holds no PEM"),
        (true, b"", "holds no PEM"),
        (true, key.as_bytes(), "holds no certificate, only: PRIVATE KEY"),
        (true, request.as_bytes(), "holds no certificate, only: CERTIFICATE REQUEST"),
        (true, cut.as_bytes(), "-----END CERTIFICATE----- is missing"),
        (true, other_certificate.as_bytes(), "the key does not belong to the certificate in"),
        (true, b"\x30\x82\x0a\x00\x02\x01\x03\x30", "openssl pkcs12 -in OLD -nodes -out NEW"),
        (true, b"\x30\x82\x0a\x00\x06\x09\x2a", "openssl pkcs7 -inform der"),
        (true, b"-----BEGIN PKCS7-----\nAA\n-----END PKCS7-----", "openssl pkcs7 -in"),
    ];
    for (is_certificate, bytes, says) in cases {
        let bad = file(&dir, "bad.pem", bytes);
        let result =
            if is_certificate { load(&bad, &good.1, None) } else { load(&good.0, &bad, None) };
        let error = result.unwrap_err().to_string();
        assert!(error.contains(says), "{says}: {error}");
        assert!(error.contains(".pem: "), "no file is named: {error}");
        assert!(!error.contains("BEGIN ENCRYPTED"), "a key is shown: {error}");
    }
    let missing = load(&dir.path().join("missing"), &good.1, None).unwrap_err().to_string();
    assert!(missing.contains("missing: No such file"), "{missing}");
}

#[test]
fn an_encrypted_key_opens_with_its_password_only() {
    let dir = tempfile::tempdir().unwrap();
    let (certificate, _) = pair();
    let certificate = file(&dir, "cert.pem", certificate.as_bytes());
    let key = file(&dir, "key.pem", ENCRYPTED.as_bytes());
    let error = |password| load(&certificate, &key, Some(password)).unwrap_err().to_string();
    assert!(error("wrong").contains("cannot be decrypted"), "{}", error("wrong"));
    // It opens, and is that of another certificate.
    assert!(error("right").contains("does not belong"), "{}", error("right"));
}
