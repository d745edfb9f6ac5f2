//! Downloads revocation lists, and keeps the newest of each in the data folder. Everything here
//! blocks.

use std::cmp::Reverse;
use std::path::PathBuf;
use std::time::Duration;

use parking_lot::Mutex;
use siphasher::sip::SipHasher13;
use spanmq_config::Config;
use spanmq_tls::{ListSource, RevocationList};

const LIST_BYTES_MAX: u64 = 64 << 20;
/// The folder holds this many times `crl_cache.capacity` lists, because all listeners share it.
/// Beyond that, the oldest files are deleted.
const CAPACITIES_STORED: usize = 10;

pub(super) enum Fetched {
    /// The downloaded list, or the stored one if that is newer.
    Current(RevocationList),
    Failed {
        problem: String,
        stored: Option<RevocationList>,
    },
}

pub(super) struct ListStore {
    dir: PathBuf,
    files_max: usize,
    timeout: Duration,
    /// Serialises writes, because two listeners may fetch the same list.
    writing: Mutex<()>,
}

impl ListStore {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            dir: config.node.data_dir.join("crl"),
            files_max: config.crl_cache.capacity as usize * CAPACITIES_STORED,
            timeout: config.crl_cache.http_timeout,
            writing: Mutex::default(),
        }
    }

    /// The stored copy of a list. It is verified like a download, so a damaged file is ignored.
    pub(super) fn read(&self, source: &ListSource) -> Option<RevocationList> {
        RevocationList::downloaded(&std::fs::read(self.file(source)).ok()?, source).ok()
    }

    /// Downloads a list, and stores it if it has changed.
    pub(super) fn fetch(&self, source: &ListSource) -> Fetched {
        let (list, bytes) = match self.download(source) {
            Ok(found) => found,
            Err(problem) => return Fetched::Failed { problem, stored: self.read(source) },
        };
        let _writing = self.writing.lock();
        if let Some(stored) = self.read(source)
            && (stored == list || stored.issued_s > list.issued_s)
        {
            return Fetched::Current(stored);
        }
        if let Err(error) = self.write(source, &bytes) {
            let (dir, error) = (self.dir.display(), format!("{error:#}"));
            tracing::warn!(%dir, error, "cannot keep a revocation list for the next start");
        }
        Fetched::Current(list)
    }

    /// Tries the URLs in order until one has a list that is not outdated. Returns the newest list.
    fn download(&self, source: &ListSource) -> Result<(RevocationList, Vec<u8>), String> {
        let (mut found, mut problems) = (Vec::new(), Vec::new());
        for url in &source.urls {
            match self.get(url, source) {
                Ok(list) => found.push(list),
                Err(error) => problems.push(format!("{url}: {error}")),
            }
            if found.last().is_some_and(|(list, _)| !list.is_outdated(now_s())) {
                break;
            }
        }
        found.into_iter().max_by_key(|(list, _)| list.issued_s).ok_or_else(|| problems.join("; "))
    }

    /// Follows no redirects, so that only the URL signed by the CA is contacted.
    fn get(&self, url: &str, source: &ListSource) -> anyhow::Result<(RevocationList, Vec<u8>)> {
        let settings = ureq::Agent::config_builder().timeout_global(Some(self.timeout));
        let mut response = ureq::Agent::from(settings.max_redirects(0).build()).get(url).call()?;
        let bytes = response.body_mut().with_config().limit(LIST_BYTES_MAX).read_to_vec()?;
        Ok((RevocationList::downloaded(&bytes, source)?, bytes))
    }

    fn write(&self, source: &ListSource, bytes: &[u8]) -> anyhow::Result<()> {
        std::fs::create_dir_all(&self.dir)?;
        spanmq_segment::replace_file(&self.file(source), bytes)?;
        let mut files: Vec<_> = self.dir.read_dir()?.flatten().collect();
        files.sort_by_cached_key(|file| Reverse(file.metadata().and_then(|it| it.modified()).ok()));
        Ok(files.iter().skip(self.files_max).try_for_each(|it| std::fs::remove_file(it.path()))?)
    }

    fn file(&self, source: &ListSource) -> PathBuf {
        self.dir.join(format!("{:016x}.crl", SipHasher13::new().hash(&source.id())))
    }
}

pub(super) fn now_s() -> i64 {
    (spanmq_clock::wall_ms() / 1_000).cast_signed()
}
