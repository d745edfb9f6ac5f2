//! Keeps the listeners' certificate revocation lists (CRLs) up to date, and tracks problems with
//! them.

use std::collections::{BTreeMap, HashMap};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustls_pki_types::CertificateDer;
use spanmq_config::CrlCache;
use spanmq_mqtt::{BrokerHandle, Revocation};
use spanmq_supervisor::Supervisor;
use spanmq_tls::RevocationList;
use tokio::task::JoinSet;

/// Interval between checks of the CRL file for changes.
const PERIOD: Duration = Duration::from_secs(1);
/// Delay before a failed CRL download is retried.
const RETRY: Duration = Duration::from_secs(10);
const LIST_BYTES_MAX: u64 = 64 << 20;
/// Maximum number of problems listed in the alarm.
const NAMED_MAX: usize = 3;

/// The current CRL problems, by listener name.
#[derive(Default)]
pub(crate) struct CrlProblems(Mutex<BTreeMap<Arc<str>, Vec<String>>>);

impl CrlProblems {
    pub(crate) fn list(&self) -> Vec<String> {
        let all = self.0.lock();
        let named = all
            .iter()
            .flat_map(|(listener, all)| all.iter().map(move |it| format!("{listener}: {it}")));
        named.take(NAMED_MAX).collect()
    }
}

/// Starts a task for each listener that refreshes its CRLs until the node stops.
pub(crate) fn watch(
    broker: &BrokerHandle,
    cache: &CrlCache,
    supervisor: &Supervisor,
) -> Arc<CrlProblems> {
    let problems = Arc::<CrlProblems>::default();
    for (listener, revocation) in broker.revocations() {
        let (listener, revocation) = (listener.clone(), revocation.clone());
        let (cache, problems) = (cache.clone(), problems.clone());
        supervisor.spawn("revocation lists", move || {
            let (sources, fetches) = Default::default();
            let (revocation, cache) = (revocation.clone(), cache.clone());
            let updater =
                CrlUpdater { revocation, cache, file: None, file_problem: None, sources, fetches };
            updater.run(listener.clone(), problems.clone())
        });
    }
    problems
}

/// The download state of a CRL that is fetched from a URL.
struct Source {
    issuer: CertificateDer<'static>,
    /// When to fetch the CRL next; `None` while a download is in progress.
    due: Option<Instant>,
    problem: Option<String>,
}

/// Inode, size and change time of a file. Changes with the file's content, even if the file is
/// replaced through a symbolic link.
type FileVersion = (u64, u64, i64, i64);

struct CrlUpdater {
    revocation: Arc<Revocation>,
    cache: CrlCache,
    file: Option<FileVersion>,
    file_problem: Option<String>,
    sources: HashMap<String, Source>,
    fetches: JoinSet<(String, Result<RevocationList, String>)>,
}

impl CrlUpdater {
    async fn run(mut self, listener: Arc<str>, problems: Arc<CrlProblems>) {
        let (revocation, mut interval) = (self.revocation.clone(), tokio::time::interval(PERIOD));
        loop {
            tokio::select! {
                _ = interval.tick() => self.read_file().await,
                wanted = revocation.wanted() => wanted.into_iter().for_each(|(url, issuer)| self.add(url, issuer)),
                Some(Ok((url, result))) = self.fetches.join_next() => self.on_fetched(url, result),
            }
            self.fetch_due();
            problems.0.lock().insert(listener.clone(), self.problems());
        }
    }

    async fn read_file(&mut self) {
        let (Some(path), known) = (self.revocation.config.file.clone(), self.file) else { return };
        let read = tokio::task::spawn_blocking(move || {
            let version = version(&path);
            (version.is_none() || version != known).then(|| (version, RevocationList::read(&path)))
        });
        let Ok(Some((version, lists))) = read.await else { return };
        (self.file, self.file_problem) = (version, lists.as_ref().err().map(ToString::to_string));
        if let Ok(lists) = lists {
            self.revocation.lists.send_if_modified(|all| {
                std::mem::replace(&mut all.from_file, lists) != all.from_file
            });
        }
    }

    fn add(&mut self, url: String, issuer: CertificateDer<'static>) {
        if self.sources.len() < self.cache.capacity as usize {
            self.sources.entry(url).or_insert(Source {
                issuer,
                due: Some(Instant::now()),
                problem: None,
            });
        } else if !self.sources.contains_key(&url) {
            // The cache is full, so mark this CRL as unavailable, which refuses the clients that
            // need it. Attackers cannot fill the cache: the URLs come from certificates signed by a
            // trusted CA.
            self.revocation.lists.send_modify(|all| drop(all.fetched.insert(url, None)));
        }
    }

    fn fetch_due(&mut self) {
        let (now, timeout) = (Instant::now(), self.cache.http_timeout);
        for (url, source) in &mut self.sources {
            if source.due.take_if(|due| *due <= now).is_some() {
                let (url, issuer) = (url.clone(), source.issuer.clone());
                self.fetches.spawn_blocking(move || {
                    let result = fetch(&url, &issuer, timeout);
                    (url, result)
                });
            }
        }
    }

    /// Stores a downloaded CRL. The current CRL stays in force if the download failed or is older.
    fn on_fetched(&mut self, url: String, result: Result<RevocationList, String>) {
        let Some(source) = self.sources.get_mut(&url) else { return };
        let pause = self.cache.refresh_interval;
        source.due = Some(Instant::now() + if result.is_ok() { pause } else { pause.min(RETRY) });
        source.problem = result.as_ref().err().map(|why| format!("{url}: {why}"));
        self.revocation.lists.send_if_modified(|all| {
            let is_first = !all.fetched.contains_key(&url);
            let known = all.fetched.entry(url).or_default();
            let is_newer = |new: &RevocationList| {
                known.as_ref().is_none_or(|it| it != new && it.issued_s <= new.issued_s)
            };
            result.ok().filter(is_newer).map(|new| *known = Some(new)).is_some() || is_first
        });
    }

    fn problems(&self) -> Vec<String> {
        let (lists, now_s) =
            (self.revocation.lists.borrow(), (spanmq_clock::wall_ms() / 1_000).cast_signed());
        let is_outdated = lists.lists().any(|list| list.next_update_s.is_some_and(|at| at < now_s));
        let outdated = is_outdated.then(|| "a list is past its next update".to_owned());
        let is_full = lists.fetched.len() > self.sources.len();
        let full = is_full.then(|| "there are more lists than crl_cache.capacity".to_owned());
        let failed = self.sources.values().filter_map(|source| source.problem.clone());
        self.file_problem.clone().into_iter().chain(outdated).chain(full).chain(failed).collect()
    }
}

fn version(path: &Path) -> Option<FileVersion> {
    std::fs::metadata(path).ok().map(|it| (it.ino(), it.len(), it.ctime(), it.ctime_nsec()))
}

/// Downloads a CRL and verifies its signature. Follows no redirects, so that only the URL signed by
/// the CA is contacted.
fn fetch(
    url: &str,
    issuer: &CertificateDer<'_>,
    timeout: Duration,
) -> Result<RevocationList, String> {
    let agent: ureq::Agent =
        ureq::Agent::config_builder().timeout_global(Some(timeout)).max_redirects(0).build().into();
    let body = agent
        .get(url)
        .call()
        .and_then(|mut it| it.body_mut().with_config().limit(LIST_BYTES_MAX).read_to_vec());
    RevocationList::signed_by(&body.map_err(|error| error.to_string())?, issuer)
        .map_err(|problem| problem.to_string())
}
