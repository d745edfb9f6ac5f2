//! Converts a link's TLS and SASL settings for the Kafka client. Files are read as for any other
//! link, and passed on as PEM text.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use krafka::auth::{AuthConfig, TlsConfig};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use spanmq_link_protocol::config::{LinkConfig, Sasl, ServerName, SslConfig, Verify};
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_tls::{BadFile, Identity, Source};

use crate::client::read_secret;

pub(super) fn security(link: &LinkConfig, sasl: Sasl) -> Result<AuthConfig, Reason> {
    let login = link.username.as_ref().zip(link.password.as_ref().map(read_secret).transpose()?);
    let plain = match (login, sasl) {
        (None, _) => AuthConfig::plaintext(),
        (Some((username, password)), Sasl::Plain) => AuthConfig::sasl_plain(username, password),
        (Some((username, password)), Sasl::ScramSha256) => {
            AuthConfig::sasl_scram_sha256(username, password)
        }
        (Some((username, password)), Sasl::ScramSha512) => {
            AuthConfig::sasl_scram_sha512(username, password)
        }
    };
    if !link.ssl.enable {
        return Ok(plain);
    }
    let key_password = link.ssl.password.as_ref().map(read_secret).transpose()?;
    let unusable =
        |error: BadFile| Reason::of_this_node(ReasonWord::LocalTlsFiles, &error.to_string());
    Ok(plain.with_tls(tls(&link.ssl, key_password.as_deref()).map_err(unusable)?))
}

fn tls(ssl: &SslConfig, password: Option<&str>) -> Result<TlsConfig, BadFile> {
    let authorities = ssl.cacertfile.as_deref().map(Source::of);
    let mut tls = match authorities {
        _ if ssl.verify == Verify::None => TlsConfig::insecure(),
        Some(source) => {
            TlsConfig::new().with_ca_cert_pem(chain(&spanmq_tls::certificates(source)?))
        }
        None => TlsConfig::new().with_native_roots(),
    };
    if let ServerName::Name(name) = &ssl.server_name_indication {
        tls = tls.with_sni_hostname(name);
    }
    let Some((certificate, key)) = ssl.certfile.as_ref().zip(ssl.keyfile.as_ref()) else {
        return Ok(tls);
    };
    let (certificate, key) = (Source::of(certificate), Source::of(key.reveal()));
    let own = Identity { certificate, key, password, authorities }
        .load(&rustls::crypto::ring::default_provider())?;
    let key = spanmq_tls::private_key(key, password)?;
    let label = match key {
        PrivateKeyDer::Pkcs1(_) => "RSA PRIVATE KEY",
        PrivateKeyDer::Sec1(_) => "EC PRIVATE KEY",
        _ => "PRIVATE KEY",
    };
    Ok(tls.with_client_cert_pem(chain(&own.cert), pem(label, key.secret_der()).into_bytes()))
}

fn chain(certificates: &[CertificateDer<'_>]) -> String {
    certificates.iter().map(|der| pem("CERTIFICATE", der)).collect()
}

fn pem(label: &str, der: &[u8]) -> String {
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", BASE64_STANDARD.encode(der))
}
