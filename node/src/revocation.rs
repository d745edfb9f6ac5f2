//! Keeps the listeners' certificate revocation lists (CRLs) up to date, and tracks problems with
//! them.

mod download;

use std::collections::{BTreeMap, HashMap};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use spanmq_config::{Config, CrlCache};
use spanmq_mqtt::{BrokerHandle, Revocation};
use spanmq_supervisor::{Supervisor, ticker};
use spanmq_tls::{ListSource, RevocationList};
use tokio::sync::oneshot::error::RecvError;
use tokio::task::JoinSet;

use self::download::{Fetched, ListStore};

/// Interval between checks of the listeners and their CRL files for changes.
const PERIOD: Duration = Duration::from_secs(1);
/// Delay before a failed CRL download is retried.
const RETRY: Duration = Duration::from_secs(10);
/// How long clients wait for the first download of a list before its stored copy applies.
const STORED_AFTER: Duration = Duration::from_secs(2);
/// Maximum number of problems listed in the alarm.
const NAMED_MAX: usize = 3;
const REMEDY: &str = "make it reachable, or put the list into crlfile";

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

/// Starts a task that refreshes the CRLs of all listeners until the node stops.
pub(crate) fn watch(
    broker: &BrokerHandle,
    config: &Config,
    supervisor: &Supervisor,
) -> Arc<CrlProblems> {
    let (cache, store) = (config.crl_cache.clone(), Arc::new(ListStore::new(config)));
    let (broker, problems) = (broker.clone(), Arc::<CrlProblems>::default());
    let reported = problems.clone();
    supervisor.spawn("revocation lists", move || {
        follow_listeners(broker.clone(), cache.clone(), store.clone(), reported.clone())
    });
    problems
}

/// Runs one updater for each listener that checks revocation. A reload changes these listeners.
async fn follow_listeners(
    broker: BrokerHandle,
    cache: CrlCache,
    store: Arc<ListStore>,
    problems: Arc<CrlProblems>,
) {
    // Each updater has its own `JoinSet`, which ends it when dropped.
    let mut running = HashMap::<Arc<str>, (Arc<Revocation>, JoinSet<()>)>::new();
    let mut ticks = ticker(PERIOD);
    loop {
        let wanted: HashMap<_, _> = broker.revocations().collect();
        running.retain(|name, (old, task)| {
            let has_panicked = task.try_join_next().is_some();
            !has_panicked && wanted.get(name).is_some_and(|new| Arc::ptr_eq(old, new))
        });
        problems.0.lock().retain(|name, _| running.contains_key(name));
        for (name, revocation) in wanted {
            running.entry(name.clone()).or_insert_with(|| {
                let updater = CrlUpdater::new(revocation.clone(), cache.clone(), store.clone());
                (revocation, JoinSet::from_iter([updater.run(name, problems.clone())]))
            });
        }
        ticks.tick().await;
    }
}

/// The download state of a CRL that is fetched from a URL.
struct Source {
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
    store: Arc<ListStore>,
    file: Option<FileVersion>,
    file_problem: Option<String>,
    sources: HashMap<ListSource, Source>,
    fetches: JoinSet<Result<(ListSource, Fetched), RecvError>>,
    /// Delayed reads of the stored copies of new lists.
    reads: JoinSet<Option<(ListSource, RevocationList)>>,
}

impl CrlUpdater {
    fn new(revocation: Arc<Revocation>, cache: CrlCache, store: Arc<ListStore>) -> Self {
        let (sources, fetches, reads) = Default::default();
        Self { revocation, cache, store, file: None, file_problem: None, sources, fetches, reads }
    }

    async fn run(mut self, listener: Arc<str>, problems: Arc<CrlProblems>) {
        let (revocation, mut interval) = (self.revocation.clone(), tokio::time::interval(PERIOD));
        loop {
            tokio::select! {
                _ = interval.tick() => self.read_file().await,
                wanted = revocation.wanted() => wanted.into_iter().for_each(|source| self.add(source)),
                Some(Ok(Ok((source, fetched)))) = self.fetches.join_next() => self.on_fetched(source, fetched),
                Some(Ok(stored)) = self.reads.join_next() => self.on_stored(stored),
            }
            self.fetch_due();
            problems.0.lock().insert(listener.clone(), self.problems());
        }
    }

    async fn read_file(&mut self) {
        let (Some(path), known) = (self.revocation.config.file.clone(), self.file) else { return };
        let read = spanmq_host::spawn_blocking(move || {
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

    fn add(&mut self, source: ListSource) {
        if self.sources.contains_key(&source) {
            return;
        }
        if self.sources.len() >= self.cache.capacity as usize {
            // The cache is full, so mark this CRL as unavailable, which refuses the clients that
            // need it. Attackers cannot fill the cache: the URLs come from certificates signed by a
            // trusted CA.
            return self.put(source, None);
        }
        self.sources.insert(source.clone(), Source { due: Some(Instant::now()), problem: None });
        let store = self.store.clone();
        self.reads.spawn(async move {
            tokio::time::sleep(STORED_AFTER).await;
            let read = move || store.read(&source).map(|list| (source, list));
            spanmq_host::spawn_blocking(read).await.ok()?
        });
    }

    fn fetch_due(&mut self) {
        let now = Instant::now();
        for (source, state) in &mut self.sources {
            if state.due.take_if(|due| *due <= now).is_some() {
                let (source, store) = (source.clone(), self.store.clone());
                // A thread of its own, so that servers that hang leave the node's few to other work.
                let (sender, fetched) = tokio::sync::oneshot::channel();
                let fetch = move || drop(sender.send((source.clone(), store.fetch(&source))));
                if std::thread::Builder::new().name("crl".into()).spawn(fetch).is_err() {
                    state.due = Some(now + PERIOD);
                }
                self.fetches.spawn(fetched);
            }
        }
    }

    fn on_stored(&self, stored: Option<(ListSource, RevocationList)>) {
        if let Some((source, list)) = stored {
            self.put_unless_known(source, Some(list));
        }
    }

    fn on_fetched(&mut self, source: ListSource, fetched: Fetched) {
        let Some(state) = self.sources.get_mut(&source) else { return };
        let pause = self.cache.refresh_interval;
        match fetched {
            Fetched::Current(list) => {
                *state = Source { due: Some(Instant::now() + pause), problem: None };
                self.put(source, Some(list));
            }
            Fetched::Older { url, stored } => {
                let problem = format!(
                    "{url}: the list is ignored, because it is older than an earlier one; let the CA \
                     issue one with a higher CRL number, or put it into crlfile"
                );
                *state = Source { due: Some(Instant::now() + pause), problem: Some(problem) };
                self.put(source, Some(stored));
            }
            Fetched::Failed { problem, stored } => {
                let due = Some(Instant::now() + pause.min(RETRY));
                *state = Source { due, problem: Some(format!("{problem}; {REMEDY}")) };
                self.put_unless_known(source, stored);
            }
        }
    }

    fn put_unless_known(&self, source: ListSource, list: Option<RevocationList>) {
        let is_known = matches!(self.revocation.lists.borrow().fetched.get(&source), Some(Some(_)));
        if !is_known {
            self.put(source, list);
        }
    }

    /// Puts a CRL in force, unless the current one is newer.
    fn put(&self, source: ListSource, list: Option<RevocationList>) {
        self.revocation.lists.send_if_modified(|all| {
            let is_first = !all.fetched.contains_key(&source);
            let known = all.fetched.entry(source).or_default();
            let is_newer = |new: &RevocationList| {
                known.as_ref().is_none_or(|it| it != new && it.compare_age(new).is_le())
            };
            list.filter(is_newer).map(|new| *known = Some(new)).is_some() || is_first
        });
    }

    fn problems(&self) -> Vec<String> {
        let missing = self.revocation.missing().into_iter().map(|source| {
            let effect = if source.is_for_ca { "admitted unchecked" } else { "refused" };
            format!("{source} is not fetched, so clients are {effect}; put it into crlfile")
        });
        let (lists, now_s) = (self.revocation.lists.borrow(), download::now_s());
        let is_outdated = |list: &RevocationList| list.is_outdated(now_s);
        let fetched = lists.fetched.iter().filter(|(_, list)| list.iter().any(is_outdated));
        let in_file = lists.from_file.iter().any(is_outdated).then(|| "a list in crlfile".into());
        let outdated = in_file.into_iter().chain(fetched.map(|(source, _)| source.to_string()));
        let outdated = outdated.map(|it| format!("{it} is past its next update; issue a new one"));
        let is_full = lists.fetched.len() > self.sources.len();
        let full = is_full.then(|| "there are more lists than crl_cache.capacity".to_owned());
        // A list that the operator has supplied as a file needs no download.
        let failed = self.sources.iter().filter(|(source, _)| !lists.has_file_for(source));
        let failed = failed.filter_map(|(_, state)| state.problem.clone());
        let all = self.file_problem.clone().into_iter().chain(missing).chain(failed);
        all.chain(full).chain(outdated).collect()
    }
}

fn version(path: &Path) -> Option<FileVersion> {
    std::fs::metadata(path).ok().map(|it| (it.ino(), it.len(), it.ctime(), it.ctime_nsec()))
}
