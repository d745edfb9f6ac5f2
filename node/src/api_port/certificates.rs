//! Lists this node's certificates with their expiry dates, for `GET /certificates`. Listeners
//! report the certificate that they serve, which differs from the file after a renewal without a
//! reload.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use rustls_pki_types::CertificateDer;
use spanmq_api::ports::CertificateView;
use spanmq_config::Config;
use spanmq_linking::Linking;
use spanmq_mqtt::{BrokerHandle, ServerCertificate};
use spanmq_tls::{BadFile, Source};

/// The sources from which this node's certificates are read.
pub(crate) struct Certificates {
    node: String,
    https: Option<Arc<ServerCertificate>>,
    files: Vec<(&'static str, PathBuf)>,
}

impl Certificates {
    pub(crate) fn new(config: &Config, https: Option<Arc<ServerCertificate>>) -> Arc<Self> {
        let made = |name| {
            Some(config.node.data_dir.join("raft/cluster-tls").join(name))
                .filter(|file| file.exists())
        };
        let (own, authority) = match &config.cluster.ssl {
            Some(tls) => (tls.certfile.clone(), tls.cacertfile.clone()),
            None => (made("node.pem"), made("cluster-ca.pem")),
        };
        let files = [("cluster", own), ("cluster_ca", authority)].into_iter();
        let files = files.filter_map(|(usage, file)| Some((usage, file?))).collect();
        Arc::new(Self { node: config.node.name.as_str().to_owned(), https, files })
    }

    /// Lists all certificates. Blocks, because it reads files.
    pub(crate) fn list(
        &self,
        broker: &BrokerHandle,
        linking: &Linking,
        links: &[Arc<str>],
    ) -> Vec<CertificateView> {
        let mut rows = Vec::new();
        let listeners = broker.certificates().map(|served| ("listener", served));
        for (usage, served) in listeners.chain(self.https.clone().map(|served| ("https", served))) {
            rows.push(self.row(usage, served.file().display(), Ok(served.chain())));
        }
        let client_cas = broker.listeners().filter_map(|(listener, _)| {
            Some(("client_ca", listener.transport.tls()?.files.authorities.clone()?))
        });
        for (usage, file) in client_cas.chain(self.files.iter().cloned()) {
            rows.push(self.row(
                usage,
                file.display(),
                spanmq_tls::certificates(Source::File(&file)),
            ));
        }
        for (link, ..) in links.iter().filter_map(|name| linking.status(name)) {
            let tls = &link.config.ssl;
            for (usage, setting) in [("link", &tls.certfile), ("link_ca", &tls.cacertfile)] {
                if let Some(setting) = setting.as_deref().filter(|_| tls.enable) {
                    rows.push(self.row(
                        usage,
                        link.config.name.as_str(),
                        spanmq_tls::certificates(Source::of(setting)),
                    ));
                }
            }
        }
        rows
    }

    fn row(
        &self,
        usage: &str,
        source: impl ToString,
        chain: Result<Vec<CertificateDer<'_>>, BadFile>,
    ) -> CertificateView {
        let end = |der: &CertificateDer<'_>| {
            let (_, parsed) = x509_parser::parse_x509_certificate(der).ok()?;
            let seconds = u64::try_from(parsed.validity().not_after.timestamp()).unwrap_or(0);
            Some((UNIX_EPOCH + Duration::from_secs(seconds), parsed.subject().to_string()))
        };
        let (end, subject) =
            chain.iter().flatten().filter_map(end).min_by_key(|(end, _)| *end).unzip();
        CertificateView {
            node: self.node.clone(),
            usage: usage.to_owned(),
            source: source.to_string(),
            subject,
            expires_at: end.map(|end| humantime::format_rfc3339_seconds(end).to_string()),
            problem: chain.err().map(|error| error.to_string()),
        }
    }
}
