//! A cluster's self-signed certificates, which invited sites and clusters pin (decision 69). A client
//! names the ones that it trusts as ALPN protocols, so a listener can have another for its devices.

use std::collections::HashSet;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use rustls::server::ClientHello;
use rustls::sign::CertifiedKey;
use rustls_pki_types::CertificateDer;

use crate::{BadFile, Certificate, Identity, Source};

/// The only name in such a certificate, which therefore stays valid when nodes or addresses change.
pub const CLUSTER_NAME: &str = "cluster.spanmq.invalid";
const PIN_PREFIX: &str = "spanmq-pin/";
const LOGIN_PREFIX: &str = "spanmq-login/";
const LOGIN_BYTES_MAX: usize = 100;
/// Maximum number of logins that are kept between two calls of `take_locked_out`.
const LOGINS_MAX: usize = 10_000;

/// The ALPN protocol that asks for this certificate, if it is a cluster's.
pub(crate) fn request_for(der: &CertificateDer<'_>) -> Option<Vec<u8>> {
    let certificate = Certificate::read(der).filter(|it| it.has_common_name(CLUSTER_NAME))?;
    let key = certificate.public_key_bits().iter().rev().take(8);
    let key: String = key.map(|byte| format!("{byte:02x}")).collect();
    Some(format!("{PIN_PREFIX}{key}").into_bytes())
}

/// The ALPN protocols that ask for the cluster certificates among `trusted`. A client that was shown
/// none of them passes its `login`, so that the cluster can say whom it has locked out.
#[must_use]
pub fn pin_requests(trusted: &[CertificateDer<'_>], login: Option<&str>) -> Vec<Vec<u8>> {
    let mut all = Vec::from_iter(trusted.iter().filter_map(request_for));
    let login = login.filter(|it| !all.is_empty() && it.len() <= LOGIN_BYTES_MAX);
    all.extend(login.map(|it| format!("{LOGIN_PREFIX}{it}").into_bytes()));
    all
}

/// The cluster's certificates with their keys, which all its TLS listeners share.
#[derive(Debug, Default)]
pub struct ClusterCertificates {
    /// Each with the ALPN protocol that asks for it, oldest first.
    all: RwLock<Vec<(Vec<u8>, Arc<CertifiedKey>)>>,
    locked_out: Mutex<HashSet<String>>,
}

impl PartialEq for ClusterCertificates {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Eq for ClusterCertificates {}

impl ClusterCertificates {
    /// Replaces all certificates. Each pair is a certificate and its key in PEM, oldest first.
    ///
    /// # Errors
    /// A pair cannot be used. Nothing is replaced then.
    pub fn set<'a>(&self, pairs: impl Iterator<Item = (&'a str, &'a str)>) -> Result<(), BadFile> {
        let provider = crate::provider();
        let load = |(certificate, key)| {
            let (certificate, key) = (Source::Text(certificate), Source::Text(key));
            let identity = Identity { certificate, key, password: None, authorities: None };
            let loaded = identity.load(&provider)?;
            Ok((loaded.cert.first().and_then(request_for).unwrap_or_default(), Arc::new(loaded)))
        };
        *self.all.write() = pairs.map(load).collect::<Result<_, _>>()?;
        Ok(())
    }

    /// The certificate for a client that does not say which ones it trusts.
    pub fn oldest(&self) -> Option<Arc<CertifiedKey>> {
        self.all.read().first().map(|(_, key)| key.clone())
    }

    /// The newest certificate that the client asks for. If it asks for none of them, notes the login
    /// that it names.
    pub fn requested(&self, hello: &ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let protocols = || hello.alpn().into_iter().flatten();
        let is_named = |request: &[u8]| protocols().any(|it| it == request);
        if let Some((_, key)) = self.all.read().iter().rfind(|(request, _)| is_named(request)) {
            return Some(key.clone());
        }
        let login = protocols().find_map(|it| it.strip_prefix(LOGIN_PREFIX.as_bytes()));
        if let Some(login) = login.filter(|it| it.len() <= LOGIN_BYTES_MAX) {
            let mut all = self.locked_out.lock();
            if all.len() < LOGINS_MAX {
                all.insert(String::from_utf8_lossy(login).into_owned());
            }
        }
        None
    }

    /// The logins of the clients that have asked for other certificates since the last call. They are
    /// not authenticated.
    pub fn take_locked_out(&self) -> HashSet<String> {
        std::mem::take(&mut self.locked_out.lock())
    }
}
