//! Resolves the host names of members and links, and remembers the answers, so that an outage of
//! DNS cuts no path whose address is known (decision 70).

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::path::PathBuf;
use std::sync::{Arc, LazyLock};
use std::{fs, io, thread};

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Duration, Instant, timeout_at};

/// How long after the start of a look-up its callers turn to the addresses that they know.
const PATIENCE: Duration = Duration::from_millis(250);
/// The same for [`Trust::Dns`], unless the last look-up has failed.
const LONG_PATIENCE: Duration = Duration::from_secs(2);
/// Beyond this many names, the one that was unused for longest is forgotten.
const NAMES_MAX: usize = 10_000;

type Answer = Result<Vec<SocketAddr>, Arc<io::Error>>;
type LookUp = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

/// What tells a caller that it has reached the right host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trust {
    /// Its handshake, so it may try any address that the name has had.
    Handshake,
    /// Perhaps only DNS. An address that DNS has withdrawn may belong to somebody else by now.
    Dns,
}

#[derive(Default)]
struct Name {
    /// The addresses of the last successful look-up.
    found: Vec<SocketAddr>,
    /// The last address that has worked, perhaps in an earlier run.
    worked: Option<SocketAddr>,
    /// The look-up in progress, which all callers share, and when it began.
    running: Option<(Instant, watch::Receiver<Option<Answer>>)>,
    /// Whether the last look-up has failed.
    is_failing: bool,
    used_at: Option<Instant>,
}

/// What is known about each `host:port`.
pub struct Names {
    look_up: Box<LookUp>,
    all: Mutex<BTreeMap<String, Name>>,
    /// Locked while the file is written.
    file: Mutex<Option<PathBuf>>,
}

/// The names of this process.
#[must_use]
pub fn names() -> &'static Arc<Names> {
    static NAMES: LazyLock<Arc<Names>> = LazyLock::new(|| Names::new(ask_system));
    &NAMES
}

fn ask_system(name: &str) -> io::Result<Vec<SocketAddr>> {
    #[cfg(feature = "testing")]
    fail::fail_point!("names::look_up", |_| Err(io::Error::other("Temporary failure")));
    Ok(name.to_socket_addrs()?.collect())
}

/// Whether the name server has said that the name does not exist. The standard library reports the
/// errors of `getaddrinfo` only as text; these are the words of glibc and musl.
fn is_unknown(error: &io::Error) -> bool {
    let text = error.to_string();
    ["not known", "No address associated", "does not resolve"].iter().any(|it| text.contains(it))
}

impl Names {
    fn new(
        look_up: impl Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static,
    ) -> Arc<Self> {
        let (all, file) = Default::default();
        Arc::new(Self { look_up: Box::new(look_up), all, file })
    }

    /// Reads the working addresses of earlier runs from `file`, and saves them there from now on.
    /// They are only hints, so a missing file or an unreadable line is ignored.
    pub fn keep_in(&self, file: PathBuf) {
        let text = fs::read_to_string(&file).unwrap_or_default();
        for (name, address) in text.lines().filter_map(|line| line.split_once(' ')) {
            self.update(name, |it| it.worked = address.parse().ok());
        }
        *self.file.lock() = Some(file);
    }

    /// The addresses of `name`, which is `host:port`. Each call looks the name up, so a changed
    /// address is followed. If the look-up is slow or fails, returns the addresses known so far.
    ///
    /// # Errors
    /// The look-up has failed, and no address is known.
    pub async fn resolve(
        self: &Arc<Self>,
        name: &str,
        trust: Trust,
    ) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = name.parse() {
            return Ok(vec![address]);
        }
        let (began, mut answer) = self.start(name, trust)?;
        let is_patient = trust == Trust::Dns && !self.update(name, |it| it.is_failing);
        let limit = began + if is_patient { LONG_PATIENCE } else { PATIENCE };
        let known = || self.update(name, |it| it.known());
        let is_late = timeout_at(limit, answer.wait_for(Option::is_some)).await.is_err();
        if let Some(known) = is_late.then(known).flatten() {
            return Ok(known);
        }
        let answer = answer.wait_for(Option::is_some).await.map_err(io::Error::other)?.clone();
        let failed = |error: Arc<io::Error>| known().ok_or_else(|| io::Error::other(error));
        answer.unwrap_or_else(|| Ok(Vec::new())).or_else(failed)
    }

    /// Notes that `address`, to which `name` has resolved, works.
    pub fn worked(self: &Arc<Self>, name: &str, address: SocketAddr) {
        let is_literal = name.parse::<SocketAddr>().is_ok();
        if !is_literal && self.update(name, |it| it.worked.replace(address)) != Some(address) {
            let names = self.clone();
            crate::spawn_blocking(move || names.save());
        }
    }

    /// Starts a look-up unless one is running. It has a thread of its own, because it cannot be
    /// cancelled and would delay the end of a runtime.
    fn start(
        self: &Arc<Self>,
        name: &str,
        trust: Trust,
    ) -> io::Result<(Instant, watch::Receiver<Option<Answer>>)> {
        self.update(name, |entry| {
            if let Some(running) = &entry.running {
                return Ok(running.clone());
            }
            let ((sender, answer), names) = (watch::channel(None), self.clone());
            let name = name.to_owned();
            thread::Builder::new().name("names".into()).spawn(move || {
                let answer = (names.look_up)(&name).map_err(Arc::new);
                let has_forgotten = names.update(&name, |it| it.finish(&name, &answer, trust));
                sender.send_replace(Some(answer));
                if has_forgotten {
                    names.save();
                }
            })?;
            Ok(entry.running.insert((Instant::now(), answer)).clone())
        })
    }

    fn update<T>(&self, name: &str, change: impl FnOnce(&mut Name) -> T) -> T {
        let mut all = self.all.lock();
        if all.len() >= NAMES_MAX && !all.contains_key(name) {
            let oldest = all.iter().min_by_key(|(_, it)| it.used_at).map(|(name, _)| name.clone());
            oldest.and_then(|name| all.remove(&name));
        }
        let entry = all.entry(name.to_owned()).or_default();
        entry.used_at = Some(Instant::now());
        change(entry)
    }

    fn save(&self) {
        let Some(file) = &*self.file.lock() else { return };
        let line = |(name, it): (&String, &Name)| Some(format!("{name} {}\n", it.worked?));
        let text: String = self.all.lock().iter().filter_map(line).collect();
        let new = file.with_extension("tmp");
        if let Err(error) = fs::write(&new, text).and_then(|()| fs::rename(&new, file)) {
            tracing::warn!(%error, file = %file.display(), "cannot save the addresses of hosts");
        }
    }
}

impl Name {
    fn known(&self) -> Option<Vec<SocketAddr>> {
        let mut known = self.found.clone();
        known.extend(self.worked.filter(|it| !self.found.contains(it)));
        (!known.is_empty()).then_some(known)
    }

    /// Takes the result of a look-up. Returns whether it has withdrawn the working address.
    fn finish(&mut self, name: &str, answer: &Answer, trust: Trust) -> bool {
        self.running = None;
        let had_failed = std::mem::replace(&mut self.is_failing, answer.is_err());
        match (answer, self.worked) {
            (Ok(_), Some(_)) if had_failed => tracing::info!(name, "a host name resolves again"),
            (Err(error), Some(last_address)) if !had_failed => {
                tracing::warn!(name, %error, %last_address, "a host name does not resolve; check DNS");
            }
            _ => {}
        }
        match answer {
            Ok(found) => self.found.clone_from(found),
            Err(error) if trust == Trust::Dns && is_unknown(error) => self.found.clear(),
            Err(_) => return false,
        }
        self.worked.take_if(|it| trust == Trust::Dns && !self.found.contains(it)).is_some()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    const NAME: &str = "n1.example:5370";
    const OUTAGE: &str = "Temporary failure in name resolution";
    const UNKNOWN: &str = "Name or service not known";

    /// Each look-up waits for the next port or error from the returned sender.
    fn scripted() -> (Arc<Names>, mpsc::Sender<Result<u16, &'static str>>) {
        let (server, answers) = mpsc::channel::<Result<u16, &str>>();
        let answers = Mutex::new(answers);
        let next = move |_: &str| answers.lock().recv().unwrap_or(Err(OUTAGE));
        (Names::new(move |name| Ok(vec![at(next(name).map_err(io::Error::other)?)])), server)
    }

    fn at(port: u16) -> SocketAddr {
        ([192, 0, 2, 1], port).into()
    }

    async fn ports(names: &Arc<Names>, trust: Trust) -> Option<Vec<u16>> {
        let found = names.resolve(NAME, trust).await.ok()?;
        Some(found.iter().map(SocketAddr::port).collect())
    }

    /// Waits for the end of the running look-up, if there is one.
    async fn settle(names: &Names) {
        while names.update(NAME, |it| it.running.is_some()) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    #[tokio::test]
    async fn silent_name_server_is_asked_once_and_its_late_answer_is_followed() {
        let (names, server) = scripted();
        server.send(Ok(1)).unwrap();
        assert_eq!(ports(&names, Trust::Handshake).await, Some(vec![1]));
        names.worked(NAME, at(1));
        for _ in 0..3 {
            assert_eq!(ports(&names, Trust::Handshake).await, Some(vec![1]));
        }
        server.send(Ok(2)).unwrap();
        settle(&names).await;
        assert_eq!(ports(&names, Trust::Handshake).await, Some(vec![2, 1]));
    }

    #[tokio::test]
    async fn new_name_waits_for_a_slow_answer() {
        let (names, server) = scripted();
        let answer = async {
            tokio::time::sleep(PATIENCE * 2).await;
            server.send(Ok(1)).unwrap();
        };
        assert_eq!(tokio::join!(ports(&names, Trust::Handshake), answer).0, Some(vec![1]));
    }

    #[tokio::test]
    async fn withdrawn_address_is_kept_only_for_callers_that_verify_the_peer() {
        for (answer, trust, expected) in [
            (Err(OUTAGE), Trust::Dns, Some(vec![1])),
            (Err(UNKNOWN), Trust::Dns, None),
            (Err(UNKNOWN), Trust::Handshake, Some(vec![1])),
            (Ok(2), Trust::Dns, Some(vec![2])),
            (Ok(2), Trust::Handshake, Some(vec![2, 1])),
        ] {
            let (names, server) = scripted();
            names.worked(NAME, at(1));
            server.send(answer).unwrap();
            ports(&names, trust).await;
            settle(&names).await;
            drop(server);
            assert_eq!(ports(&names, trust).await, expected, "{answer:?}, {trust:?}");
        }
    }

    #[tokio::test]
    async fn working_address_outlives_a_restart_and_damaged_lines_are_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let (file, (before, _)) = (dir.path().join("hosts"), scripted());
        fs::write(&file, "torn\nother:1 192.0.\n").unwrap();
        before.keep_in(file.clone());
        assert_eq!(ports(&before, Trust::Handshake).await, None);
        before.worked(NAME, at(1));
        before.save();
        let (after, _) = scripted();
        after.keep_in(file);
        assert_eq!(ports(&after, Trust::Handshake).await, Some(vec![1]));
    }
}
