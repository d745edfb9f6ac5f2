//! The checks of `spanmq doctor`. Each takes one measurement, which a pure function then rates.

use std::fs::File;
use std::io::{ErrorKind, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use nix::sys::resource::{Resource, getrlimit};
use nix::sys::statvfs::statvfs;
use serde_json::Value;
use spanmq_config::Config;

use crate::api::client::Client;
use crate::api::remote::{RemoteArgs, Target};
use crate::terminal::failure::Failure;
use crate::terminal::table::{cell, items};
use crate::trust::read_certificates;

const DESCRIPTORS_FEW: u64 = 4_096;
const DESCRIPTORS_GOOD: u64 = 65_536;
const SYNCS: usize = 20;
const SYNC_SLOW: Duration = Duration::from_millis(10);
/// A leader with this fsync latency cannot send its heartbeats in time.
const SYNC_TOO_SLOW: Duration = Duration::from_millis(200);
const MIB: u64 = 1_024 * 1_024;
const SPACE_LOW: u64 = 2_048 * MIB;
const SPACE_OUT: u64 = 256 * MIB;
const EXPIRES_SOON: Duration = Duration::from_secs(30 * 24 * 3_600);
/// Tolerated clock offset. The HTTP `Date` header has a resolution of only one second.
const CLOCK_OFF: Duration = Duration::from_secs(2);
const CLOCK_FAR_OFF: Duration = Duration::from_secs(30);

pub(crate) fn descriptors() -> Finding {
    match getrlimit(Resource::RLIMIT_NOFILE) {
        Ok((soft, _)) => judge_descriptors(soft),
        Err(error) => Finding::new(
            "descriptors",
            CheckResult::Warn,
            format!("cannot read the limit: {error}"),
        ),
    }
}

fn judge_descriptors(limit: u64) -> Finding {
    let advice =
        "each client needs a descriptor; raise `ulimit -n`, or LimitNOFILE= of the service";
    let verdict = match limit {
        DESCRIPTORS_GOOD.. => {
            return Finding::new("descriptors", CheckResult::Ok, format!("the limit is {limit}"));
        }
        DESCRIPTORS_FEW.. => CheckResult::Warn,
        _ => CheckResult::Fail,
    };
    Finding::new("descriptors", verdict, format!("the limit is only {limit}: {advice}"))
}

pub(crate) fn ports(config: &Config) -> Vec<Finding> {
    let mut wanted = vec![("cluster.listen".to_owned(), config.cluster.listen.0)];
    let web = &config.dashboard.listeners;
    if web.http.enable {
        wanted.push(("dashboard.listeners.http".to_owned(), web.http.bind.0));
    }
    let https = web.https.as_ref().filter(|https| https.enable);
    if let Some(bind) = https.and_then(|https| https.bind) {
        wanted.push(("dashboard.listeners.https".to_owned(), bind.0));
    }
    for listener in config.listeners.iter().filter(|listener| listener.enable) {
        let name = format!("listeners.{}.{}", listener.kind.as_str(), listener.name);
        wanted.push((name, listener.bind.0));
    }
    let running = is_running(&config.node.data_dir);
    wanted.into_iter().map(|(name, address)| port(&name, address, running)).collect()
}

/// Whether a node is running, which is the case if the lock file in its data folder is held.
fn is_running(data_dir: &Path) -> bool {
    let file = File::open(data_dir.join("raft").join("lock"));
    file.is_ok_and(|file| matches!(file.try_lock(), Err(std::fs::TryLockError::WouldBlock)))
}

fn port(name: &str, address: SocketAddr, running: bool) -> Finding {
    let finding = |verdict, text: String| Finding::new("port", verdict, text);
    match TcpListener::bind(address) {
        Ok(_) => finding(CheckResult::Ok, format!("{address} is free ({name})")),
        Err(error) if error.kind() == ErrorKind::AddrInUse && running => finding(
            CheckResult::Ok,
            format!("{address} is in use, and a node runs on this data folder ({name})"),
        ),
        Err(error) => finding(
            CheckResult::Fail,
            format!(
                "{address}: {error}; change {name}, or stop the process that uses the port (`ss \
                 -ltnp`)"
            ),
        ),
    }
}

/// Checks sync latency and free space of the data folder, or of its nearest existing ancestor.
pub(crate) fn disk(data_dir: &Path) -> Vec<Finding> {
    let absolute = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.to_owned());
    let existing = absolute.ancestors().find(|folder| folder.is_dir()).unwrap_or(Path::new("/"));
    let shown = existing.display();
    let speed = match sync_times(existing) {
        Ok(times) => judge_sync(&times),
        Err(error) => {
            Finding::new("disk", CheckResult::Fail, format!("{shown} cannot be written: {error}"))
        }
    };
    let space = match statvfs(existing) {
        Ok(seen) => judge_space(seen.blocks_available().saturating_mul(seen.fragment_size())),
        Err(error) => Finding::new(
            "space",
            CheckResult::Warn,
            format!("{shown}: cannot read the free space: {error}"),
        ),
    };
    vec![speed, space]
}

fn sync_times(folder: &Path) -> std::io::Result<Vec<Duration>> {
    let mut file = tempfile::tempfile_in(folder)?;
    let mut times = Vec::with_capacity(SYNCS);
    for _ in 0..SYNCS {
        let began = Instant::now();
        file.write_all(&[0; 4_096])?;
        file.sync_data()?;
        times.push(began.elapsed());
    }
    times.sort_unstable();
    Ok(times)
}

/// Rates the fsync latency by its median and maximum. `times` must be sorted.
fn judge_sync(times: &[Duration]) -> Finding {
    let at = |place: usize| times.get(place).copied().unwrap_or_default();
    let (middle, worst) = (at(times.len() / 2), at(times.len().saturating_sub(1)));
    let verdict = match () {
        () if middle >= SYNC_TOO_SLOW => CheckResult::Fail,
        () if middle >= SYNC_SLOW || worst >= SYNC_TOO_SLOW => CheckResult::Warn,
        () => CheckResult::Ok,
    };
    let ms = |time: Duration| time.as_secs_f64() * 1_000.0;
    let seen =
        format!("a synced write takes {:.1} ms (median), at most {:.1} ms", ms(middle), ms(worst));
    match verdict {
        CheckResult::Ok => Finding::new("disk", verdict, seen),
        _ => Finding::new(
            "disk",
            verdict,
            format!("{seen}: every change waits this long; use a local SSD for the data folder"),
        ),
    }
}

fn judge_space(free: u64) -> Finding {
    let seen = format!("{} MiB are free", free / MIB);
    match free {
        SPACE_LOW.. => Finding::new("space", CheckResult::Ok, seen),
        SPACE_OUT.. => {
            Finding::new("space", CheckResult::Warn, format!("{seen}: link buffers may need more"))
        }
        _ => Finding::new(
            "space",
            CheckResult::Fail,
            format!("{seen}: free up space for the data folder"),
        ),
    }
}

pub(crate) fn certificates(config: &Config) -> Vec<Finding> {
    let mut files: Vec<(PathBuf, Use)> = Vec::new();
    let mut add = |file: Option<&PathBuf>, of: Use| {
        files.extend(file.map(|file| (file.clone(), of)));
    };
    let https = config.dashboard.listeners.https.iter().filter(|https| https.enable);
    let web = https.map(|https| &https.ssl_options);
    let enabled = config.listeners.iter().filter(|listener| listener.enable);
    for tls in enabled.filter_map(|listener| listener.tls).chain(web) {
        add(tls.certfile.as_ref(), Use::Server);
        add(tls.cacertfile.as_ref(), Use::Authority);
    }
    if let Some(own) = &config.cluster.ssl {
        add(own.certfile.as_ref(), Use::Client);
        add(own.cacertfile.as_ref(), Use::Authority);
    }
    for link in config.cluster.links.configs().filter(|link| link.enable && link.ssl.enable) {
        for (text, of) in
            [(&link.ssl.certfile, Use::Client), (&link.ssl.cacertfile, Use::Authority)]
        {
            let path = text.as_ref().filter(|text| !text.contains("-----BEGIN")).map(PathBuf::from);
            add(path.as_ref(), of);
        }
    }
    files.sort();
    files.dedup_by(|one, other| one.0 == other.0);
    files.iter().map(|(file, of)| certificate(file, *of)).collect()
}

/// The purpose of a certificate file. A file with several purposes is checked for the first one in
/// this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Use {
    Server,
    Client,
    Authority,
}

fn certificate(file: &Path, of: Use) -> Finding {
    let shown = file.display();
    let fail = |what: String| Finding::new("certificate", CheckResult::Fail, what);
    let chain = match read_certificates(file) {
        Ok(chain) => chain,
        Err(failure) => return fail(failure.to_string()),
    };
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    let mut first_end = i64::MAX;
    for der in &chain {
        let validity = match x509_parser::parse_x509_certificate(der) {
            Ok((_, certificate)) => certificate.validity().clone(),
            Err(error) => return fail(format!("{shown}: {error}")),
        };
        if validity.not_before.timestamp() > now {
            return fail(format!("{shown}: not valid yet; is this machine's clock right?"));
        }
        first_end = first_end.min(validity.not_after.timestamp());
    }
    let own = chain.first().filter(|_| of != Use::Authority);
    if let Some(flaw) = own.and_then(|own| spanmq_tls::flaw(own, of == Use::Server)) {
        return Finding::new("certificate", CheckResult::Warn, format!("{shown}: {flaw}"));
    }
    let (verdict, text) = judge_certificate_expiry(first_end.saturating_sub(now));
    Finding::new("certificate", verdict, format!("{shown}: {text}"))
}

/// Rates the seconds left until the earliest certificate in a file expires.
fn judge_certificate_expiry(left_s: i64) -> (CheckResult, String) {
    let days = left_s / (24 * 3_600);
    match u64::try_from(left_s) {
        Err(_) => (CheckResult::Fail, "expired; renew it (nodes reload the file)".to_owned()),
        Ok(left) if left < EXPIRES_SOON.as_secs() => {
            (CheckResult::Warn, format!("expires in {days} days; renew it soon"))
        }
        Ok(_) => (CheckResult::Ok, format!("valid for {days} more days")),
    }
}

/// Runs `ask` against the cluster. The error is the reason for skipping the check.
pub(super) fn query<T>(
    remote: &RemoteArgs,
    ask: impl FnOnce(&Client) -> Result<T, Failure>,
) -> Result<T, String> {
    try_query(remote, ask).map_err(|(_, why)| why)
}

/// Like [`query`], with the check's result beside the reason: it fails if the node does not serve.
pub(super) fn try_query<T>(
    remote: &RemoteArgs,
    ask: impl FnOnce(&Client) -> Result<T, Failure>,
) -> Result<T, (CheckResult, String)> {
    let failed = |failure: Failure| {
        let result = if failure.status == 503 { CheckResult::Fail } else { CheckResult::Skipped };
        (result, format!("cannot query the cluster: {failure}"))
    };
    let target = Target::of(remote).map_err(failed)?;
    if target.credentials.is_none() {
        let advice = "give --context, or --api-key with its secret";
        return Err((
            CheckResult::Skipped,
            format!("no credentials to query the cluster; {advice}"),
        ));
    }
    Client::at(&target, remote.timeout).and_then(|client| ask(&client)).map_err(failed)
}

/// Compares the queried node's clock with the local clock, and each member's clock with that
/// node's.
pub(crate) fn clocks(remote: &RemoteArgs) -> Vec<Finding> {
    let (own, nodes) = match query(remote, |client| Ok((client.date()?, client.get("/nodes")?))) {
        Ok(asked) => asked,
        Err(why) => return vec![Finding::new("clock", CheckResult::Skipped, why)],
    };
    let first = judge_clock("the queried node", "this machine", own);
    let members = items(&nodes);
    let expiries = members.iter().filter_map(|node| {
        let off = node["expiry_clock_offset_ms"].as_i64()?;
        judge_expiry(&cell(&node["node"]), Duration::from_millis(off.unsigned_abs()))
    });
    std::iter::once(first).chain(members.iter().map(member_clock)).chain(expiries).collect()
}

/// Warns if `off` is too large: the difference between a node's wall clock and the clock by which
/// it expires sessions and retained messages. Such a difference means that the wall clock was
/// changed.
fn judge_expiry(name: &str, off: Duration) -> Option<Finding> {
    let seen = || {
        let (off, hours) = (off.as_secs(), off.as_secs() * 10 / 3_600 + 1);
        format!(
            "{name}: its wall clock was changed by {off} s; sessions and retained messages still \
             expire by the old time, which is corrected within {hours} hours or when the machine \
             restarts"
        )
    };
    (off > CLOCK_OFF).then(|| Finding::new("clock", CheckResult::Warn, seen()))
}

fn member_clock(node: &Value) -> Finding {
    let name = cell(&node["node"]);
    match node["clock_offset_ms"].as_i64() {
        Some(offset) => {
            let off = Duration::from_millis(offset.unsigned_abs());
            judge_clock(&name, "the queried node", off)
        }
        None => {
            let why = format!("{name}: unreachable from the other nodes; run doctor on that node");
            Finding::new("clock", CheckResult::Skipped, why)
        }
    }
}

/// Rates `off`, the absolute offset between the clocks of `name` and `reference`.
fn judge_clock(name: &str, reference: &str, off: Duration) -> Finding {
    let seen = format!("{name}: {} s off the clock of {reference}", off.as_secs());
    match off {
        off if off >= CLOCK_FAR_OFF => {
            Finding::new("clock", CheckResult::Fail, format!("{seen}; sync both with NTP (chrony)"))
        }
        off if off > CLOCK_OFF => Finding::new(
            "clock",
            CheckResult::Warn,
            format!("{seen}; expiry times will differ, use NTP"),
        ),
        _ => Finding::new("clock", CheckResult::Ok, format!("{name}: in sync with {reference}")),
    }
}

/// The result of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub(crate) enum CheckResult {
    Ok,
    Skipped,
    Warn,
    Fail,
}

impl CheckResult {
    pub(crate) fn word(self) -> &'static str {
        self.into()
    }
}

/// One row of the `spanmq doctor` report.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Finding {
    pub(crate) check: &'static str,
    pub(crate) verdict: CheckResult,
    /// The observation, and advice if there is a problem.
    pub(crate) text: String,
}

impl Finding {
    pub(crate) fn new(check: &'static str, verdict: CheckResult, text: impl Into<String>) -> Self {
        Self { check, verdict, text: text.into() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doctor_rates_measurements_ok_warn_or_fail_by_threshold() {
        assert_eq!(judge_descriptors(1_024).verdict, CheckResult::Fail);
        assert_eq!(judge_descriptors(4_096).verdict, CheckResult::Warn);
        assert_eq!(judge_descriptors(1 << 20).verdict, CheckResult::Ok);
        let sync = |ms: [u64; 3]| judge_sync(&ms.map(Duration::from_millis)).verdict;
        assert_eq!(sync([1, 2, 9]), CheckResult::Ok);
        assert_eq!(sync([1, 2, 300]), CheckResult::Warn);
        assert_eq!(sync([1, 20, 30]), CheckResult::Warn);
        assert_eq!(sync([1, 200, 300]), CheckResult::Fail);
        assert_eq!(judge_space(100 * MIB).verdict, CheckResult::Fail);
        assert_eq!(judge_space(1_000 * MIB).verdict, CheckResult::Warn);
        assert_eq!(judge_certificate_expiry(-1).0, CheckResult::Fail);
        assert_eq!(judge_certificate_expiry(24 * 3_600).0, CheckResult::Warn);
        assert_eq!(judge_certificate_expiry(100 * 24 * 3_600).0, CheckResult::Ok);
        let clock = |s| judge_clock("n", "m", Duration::from_secs(s)).verdict;
        assert_eq!(
            (clock(2), clock(3), clock(30)),
            (CheckResult::Ok, CheckResult::Warn, CheckResult::Fail)
        );
        let expiry = |s| judge_expiry("n", Duration::from_secs(s)).map(|finding| finding.verdict);
        assert_eq!((expiry(2), expiry(7_200)), (None, Some(CheckResult::Warn)));
    }

    #[test]
    fn doctor_reports_a_port_in_use_as_a_failure_unless_the_node_is_running() {
        let held = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = held.local_addr().unwrap();
        assert_eq!(port("x", address, false).verdict, CheckResult::Fail);
        assert_eq!(port("x", address, true).verdict, CheckResult::Ok);
        drop(held);
        assert_eq!(port("x", "127.0.0.1:0".parse().unwrap(), false).verdict, CheckResult::Ok);
    }
}
