//! Lists this node's certificates with their expiry dates, for `GET /certificates`, the metrics and the
//! alarm. Listeners report the certificate that they serve, which differs from the file after a renewal
//! without a reload.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use parking_lot::Mutex;
use rustls_pki_types::CertificateDer;
use spanmq_api::ports::CertificateView;
use spanmq_config::{Config, KeyPath};
use spanmq_linking::Linking;
use spanmq_mqtt::{BrokerHandle, ServerCertificate};
use spanmq_raft::RaftNode;
use spanmq_sites::Site;
use spanmq_state::State;
use spanmq_supervisor::Supervisor;
use spanmq_tls::{BadFile, Expiry, Source};

/// Interval between two readings of the certificates.
const PERIOD: Duration = Duration::from_secs(10);
/// Maximum number of certificates that the alarm names.
const NAMED_MAX: usize = 5;

type Chain = Vec<CertificateDer<'static>>;

/// The sources from which this node's certificates are read.
pub(crate) struct Certificates {
    node: String,
    parts: (RaftNode, BrokerHandle, Arc<Linking>),
    https: Option<Arc<ServerCertificate>>,
    /// The files that no MQTT listener or link names, each with its usage.
    files: Mutex<Vec<(&'static str, PathBuf)>>,
    /// The result of the last reading.
    recent: Mutex<Vec<(CertificateView, Option<Expiry>)>>,
}

impl Certificates {
    /// Reads the certificates periodically until the node stops.
    pub(crate) fn watch(
        config: &Config,
        parts: (RaftNode, BrokerHandle, Arc<Linking>),
        https: Option<Arc<ServerCertificate>>,
        supervisor: &Supervisor,
    ) -> Arc<Self> {
        let (node, files) = (config.node.name.as_str().to_owned(), other_files(config).into());
        let all = Arc::new(Self { node, parts, https, files, recent: Mutex::default() });
        let watched = all.clone();
        supervisor.spawn("certificates", move || watched.clone().run());
        all
    }

    async fn run(self: Arc<Self>) {
        loop {
            let all = self.clone();
            drop(spanmq_host::spawn_blocking(move || all.list()).await);
            tokio::time::sleep(PERIOD).await;
        }
    }

    /// Takes the files of a reloaded configuration. Blocks.
    pub(crate) fn reload(&self, config: &Config) {
        *self.files.lock() = other_files(config);
        self.list();
    }

    /// Lists all certificates. Blocks, because it reads files.
    pub(crate) fn list(&self) -> Vec<CertificateView> {
        let ((raft, broker, linking), mut rows) = (&self.parts, Vec::new());
        let listeners = broker.certificates().map(|served| ("listener", served));
        for (usage, served) in listeners.chain(self.https.clone().map(|served| ("https", served))) {
            rows.push(self.row(usage, served.file().display(), Ok(served.chain())));
        }
        let client_cas = broker.listeners().filter_map(|(listener, _)| {
            Some(("client_ca", listener.transport.tls()?.files.authorities.clone()?))
        });
        let files = self.files.lock().clone();
        for (usage, file) in client_cas.chain(files) {
            let chain = spanmq_tls::certificates(Source::File(&file));
            rows.push(self.row(usage, file.display(), chain));
        }
        let links = Vec::from_iter(raft.state().links().list().map(|link| link.name.clone()));
        for (link, ..) in links.iter().filter_map(|name| linking.status(name)) {
            let tls = &link.config.ssl;
            for (usage, setting) in [("link", &tls.certfile), ("link_ca", &tls.cacertfile)] {
                if let Some(setting) = setting.as_deref().filter(|_| tls.enable) {
                    let chain = spanmq_tls::certificates(Source::of(setting));
                    rows.push(self.row(usage, link.config.name.as_str(), chain));
                }
            }
        }
        *self.recent.lock() = rows;
        self.recent()
    }

    pub(crate) fn recent(&self) -> Vec<CertificateView> {
        self.recent.lock().iter().map(|(view, _)| view.clone()).collect()
    }

    /// Describes the certificates that have expired or soon will, the earliest first.
    pub(crate) fn expiring(&self) -> Vec<String> {
        let mut all = Vec::from_iter(self.recent.lock().iter().filter_map(|(view, expiry)| {
            let expiry = expiry.as_ref()?;
            let text = format!("{} {}: {}", view.usage, view.source, expiry.warning(now_s())?);
            Some((expiry.at_s, text))
        }));
        all.sort();
        all.dedup();
        all.into_iter().take(NAMED_MAX).map(|(_, text)| text).collect()
    }

    fn row(
        &self,
        usage: &str,
        source: impl ToString,
        chain: Result<Chain, BadFile>,
    ) -> (CertificateView, Option<Expiry>) {
        let expiry = chain.as_deref().ok().and_then(Expiry::of);
        let end = expiry.as_ref().map(|it| UNIX_EPOCH + Duration::from_secs(it.at_s));
        let view = CertificateView {
            node: self.node.clone(),
            usage: usage.to_owned(),
            source: source.to_string(),
            subject: expiry.as_ref().map(|it| it.subject.clone()),
            expires_at: end.map(|end| humantime::format_rfc3339_seconds(end).to_string()),
            problem: chain.err().map(|error| error.to_string()),
        };
        (view, expiry)
    }
}

fn now_s() -> u64 {
    spanmq_clock::wall_ms() / 1_000
}

fn other_files(config: &Config) -> Vec<(&'static str, PathBuf)> {
    let usage = |(key, file): (KeyPath, PathBuf)| {
        let is_ca = key.segments().last().is_some_and(|it| it == "cacertfile");
        let usage = match (key.segments().first()?.as_str(), is_ca) {
            ("listeners", _) | ("dashboard", false) => return None,
            ("cluster", false) => "cluster",
            ("cluster", true) => "cluster_ca",
            _ if key.starts_with(&KeyPath::of("dashboard.listeners")) => "client_ca",
            (_, false) => "service",
            (_, true) => "service_ca",
        };
        Some((usage, file))
    };
    let folder = config.node.data_dir.join("raft/cluster-tls");
    let made = [("cluster", "node.pem"), ("cluster_ca", "cluster-ca.pem")];
    let made = made.into_iter().map(|(usage, name)| (usage, folder.join(name)));
    let made = made.filter(|(_, file)| config.cluster.ssl.is_none() && file.exists());
    spanmq_config::certificate_files(config).into_iter().filter_map(usage).chain(made).collect()
}

/// Warnings about the certificates of a configuration that have expired or soon will.
pub(crate) fn configuration_warnings(config: &Config) -> Vec<(KeyPath, String)> {
    let warning = |source: Source<'_>| {
        let text = Expiry::of(&spanmq_tls::certificates(source).ok()?)?.warning(now_s())?;
        Some(format!("{source}: {text}; renew it"))
    };
    let files = spanmq_config::certificate_files(config).into_iter();
    let files = files.filter_map(|(key, file)| Some((key, warning(Source::File(&file))?)));
    let links = config.cluster.links.configs().filter(|link| link.enable && link.ssl.enable);
    let links = links.flat_map(|link| [&link.ssl.certfile, &link.ssl.cacertfile]).flatten();
    let links = links.filter_map(|setting| warning(Source::of(setting)));
    files.chain(links.map(|text| (KeyPath::of("cluster.links"), text))).collect()
}

/// Names the invited sites and clusters that trusted one of the listeners' chains `before` a reload, and
/// trust none of those `after` it.
pub(crate) fn distrusting(state: &State, before: &[Chain], after: &[Chain]) -> Option<String> {
    let (mut known, now_ms) = (HashMap::new(), spanmq_mqtt::unix_ms());
    let sites = Site::all(state).take_while(|_| before != after);
    let sites = sites.filter(|site| !site.has_lapsed(now_ms)).filter(|site| {
        let terms = site.present_terms();
        *known.entry(terms.authorities.clone()).or_insert_with(|| {
            let trusts = |chain: &Chain| {
                let authorities = terms.certificates().map(CertificateDer::from);
                spanmq_tls::is_trusted(chain, authorities.collect())
            };
            before.iter().any(trusts) && !after.iter().any(trusts)
        })
    });
    let names = Vec::from_iter(sites.map(|site| site.name));
    (!names.is_empty()).then(|| spanmq_sites::some_names(names.iter().map(String::as_str)))
}
