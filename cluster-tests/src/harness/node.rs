//! One `spanmq start` process: its folder, flags and addresses, and how to stop or kill it.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, bail};
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{Id, WaitPidFlag, waitid};
use nix::unistd::Pid;
use serde::Deserialize;

use super::reserved::{reserve, reserve_any};
use super::rest::Rest;
use super::{WAIT_TIMEOUT, eventually};

/// How often to retry starting a node whose port is in use, and the pause between attempts.
const PORT_TRIES: usize = 20;
const PORT_PAUSE: Duration = Duration::from_millis(500);

/// The administrator API key that every node of the harness is started with.
pub const API_KEY: &str = "harness";
/// The secret of `API_KEY`.
pub const API_SECRET: &str = "harness-secret-for-tests-only";

/// The `spanmq` binary under test: `SPANMQ_BIN` if set, otherwise the one next to the test
/// executable.
///
/// # Errors
/// When the binary does not exist. The error says how to build it.
pub fn binary() -> anyhow::Result<PathBuf> {
    if let Some(path) = std::env::var_os("SPANMQ_BIN").map(PathBuf::from) {
        anyhow::ensure!(path.is_file(), "SPANMQ_BIN is {}, which is not a file", path.display());
        return Ok(path);
    }
    let me = std::env::current_exe()?;
    // Cargo keeps a test binary in `build/PACKAGE/HASH/out` below the folder of the programs.
    let found = me.ancestors().skip(1).take(5).map(|d| d.join("spanmq")).find(|p| p.is_file());
    found.with_context(|| {
        format!(
            "no spanmq binary beside {}; run `cargo build -p spanmq --features testing`",
            me.display()
        )
    })
}

/// How to start a node. Each start of the same [`Node`] uses the same options.
#[derive(Debug, Clone, Default)]
pub struct NodeOptions {
    pub name: String,
    pub cluster: String,
    /// Flags in addition to those that the harness always passes.
    pub flags: Vec<String>,
    /// Text of the config file, if the test wants one.
    pub config: Option<String>,
    pub env: Vec<(String, String)>,
    /// The cluster port address for the first start; `None` picks a free port. Set it when peers
    /// must know the address before the node has joined.
    pub listen_cluster: Option<std::net::SocketAddr>,
    /// The program to run in place of [`binary`], such as that of a release.
    pub program: Option<PathBuf>,
}

impl NodeOptions {
    /// Disables session replication. A session then lives on one node, and moves only if its client
    /// connects elsewhere while that node is unavailable.
    #[must_use]
    pub fn without_copies() -> Self {
        Self { env: vec![("SPANMQ_SESSION__COPIES".into(), "1".into())], ..Self::default() }
    }
}

/// Where a running node listens; the node writes it to `<data-dir>/addresses.json`.
#[derive(Debug, Clone, Deserialize)]
pub struct Addresses {
    /// Listener name (`tcp:default`, `wss:edge`) → address.
    pub mqtt: std::collections::BTreeMap<String, std::net::SocketAddr>,
    pub api: std::net::SocketAddr,
    #[serde(deserialize_with = "resolve")]
    pub cluster: std::net::SocketAddr,
}

/// Reads an address that may have a host name, as `cluster.advertise` can give it.
fn resolve<'de, D: serde::Deserializer<'de>>(from: D) -> Result<std::net::SocketAddr, D::Error> {
    use serde::de::Error as _;
    let all = std::net::ToSocketAddrs::to_socket_addrs(&String::deserialize(from)?);
    let first = all.map_err(D::Error::custom)?.min();
    first.ok_or_else(|| D::Error::custom("the name has no address"))
}

/// A node of the harness, running or not. Dropping it kills the process.
pub struct Node {
    pub options: NodeOptions,
    dir: PathBuf,
    child: Option<Child>,
    addresses: Option<Addresses>,
    /// Sockets that stay bound to the node's ports, so that no other process takes them before a
    /// restart. The ports of further listeners are reserved only once the first run has ended.
    reserved: Vec<socket2::Socket>,
    runs: u32,
    /// Set if the caller checks the logs for panics, so that `Drop` does not.
    skip_log_check: bool,
}

impl Node {
    /// Prepares a node in `dir`; nothing runs yet.
    ///
    /// # Errors
    /// When the folder or its files cannot be written.
    pub fn new(dir: &Path, options: NodeOptions) -> anyhow::Result<Self> {
        fs::create_dir_all(dir)?;
        // The process runs with this folder as its working directory, so paths must be absolute.
        let dir = dir.canonicalize()?;
        fs::write(dir.join("api-keys"), format!("{API_KEY}:{API_SECRET}\n"))?;
        if let Some(config) = &options.config {
            fs::write(dir.join("spanmq.conf"), config)?;
        }
        let (child, addresses, reserved) = (None, None, Vec::new());
        Ok(Self { options, dir, child, addresses, reserved, runs: 0, skip_log_check: false })
    }

    /// Replaces the configuration file for the next start.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn write_config(&mut self, text: &str) -> anyhow::Result<()> {
        self.options.config = Some(text.to_owned());
        Ok(fs::write(self.dir.join("spanmq.conf"), text)?)
    }

    /// Starts the process without waiting until it is ready.
    ///
    /// # Errors
    /// When the binary is missing or cannot be started.
    pub fn spawn(&mut self) -> anyhow::Result<()> {
        self.runs += 1;
        let _ = fs::remove_file(self.data_dir().join("addresses.json"));
        let log = File::create(self.log_path())?;
        let known = self.addresses.as_ref();
        let cluster = known.map(|it| it.cluster).or(self.options.listen_cluster);
        let mqtt = known.and_then(|it| it.mqtt.get("tcp:default").copied());
        let api = known.map(|it| it.api);
        let [cluster, mqtt, api] = [cluster, mqtt, api].map(|it| self.known_or_reserved(it));
        let program = self.options.program.clone().map_or_else(binary, Ok)?;
        let mut command = Command::new(program.canonicalize()?);
        command
            .current_dir(&self.dir)
            .arg("start")
            .args(["--node-name", &self.options.name, "--cluster-name", &self.options.cluster])
            .arg("--data-dir")
            .arg(self.data_dir())
            .args(["--listen-cluster", &cluster?, "--listen-mqtt", &mqtt?, "--listen-api", &api?])
            .arg("--exit-with-stdin")
            .args(&self.options.flags)
            .env(
                "SPANMQ_API_KEY__BOOTSTRAP_FILE",
                format!("\"{}\"", self.dir.join("api-keys").display()),
            )
            .env("FAILPOINTS", "first_admin::quick_hash=return")
            .envs(self.options.env.iter().cloned())
            .stdin(Stdio::piped())
            .stdout(log.try_clone()?)
            .stderr(log);
        if self.options.config.is_some() {
            command.arg("--config").arg(self.dir.join("spanmq.conf"));
        }
        self.child = Some(command.spawn().context("cannot start spanmq")?);
        Ok(())
    }

    /// A listen address: the `known` one of the previous run, or a free one.
    fn known_or_reserved(&mut self, known: Option<std::net::SocketAddr>) -> anyhow::Result<String> {
        let (address, socket) = known.map_or_else(reserve_any, |it| Ok((it, None)))?;
        self.reserved.extend(socket);
        Ok(address.to_string())
    }

    /// Starts the node and waits until it serves clients.
    ///
    /// # Errors
    /// When the node exits or is not ready in time. The error includes the end of its log.
    pub fn start(&mut self) -> anyhow::Result<()> {
        // Retry, because another process may have taken one of the node's ports before it was
        // reserved.
        for _ in 0..PORT_TRIES {
            self.spawn()?;
            match self.wait_ready() {
                Err(error) if format!("{error:#}").contains("Address already in use") => {
                    self.kill();
                    std::thread::sleep(PORT_PAUSE);
                }
                done => return done,
            }
        }
        self.spawn()?;
        self.wait_ready()
    }

    /// Waits until the node has bound its ports and `/readyz` succeeds.
    ///
    /// # Errors
    /// As [`Node::start`].
    pub fn wait_ready(&mut self) -> anyhow::Result<()> {
        let path = self.data_dir().join("addresses.json");
        let result = eventually(WAIT_TIMEOUT, || {
            if let Some(status) = self.child.as_mut().and_then(|c| c.try_wait().ok().flatten()) {
                return Ok(Err(anyhow::anyhow!("node exited: {status}")));
            }
            let addresses: Addresses =
                serde_json::from_slice(&fs::read(&path).context("no addresses yet")?)?;
            let ready = Rest::new(addresses.api, API_KEY, API_SECRET).get("/readyz")?;
            anyhow::ensure!(ready.status == 200, "readyz answers {}: {}", ready.status, ready.text);
            Ok(Ok(addresses))
        });
        match result.and_then(|inner| inner) {
            Ok(addresses) => {
                self.addresses = Some(addresses);
                Ok(())
            }
            Err(error) => {
                Err(error.context(format!("{}; log:\n{}", self.options.name, self.log_tail())))
            }
        }
    }

    /// Waits until the process exits by itself, and returns its exit code and output.
    ///
    /// # Errors
    /// When the process is still running after `limit`.
    pub fn wait_exit(&mut self, limit: Duration) -> anyhow::Result<(Option<i32>, String)> {
        let code = eventually(limit, || {
            let child = self.child.as_mut().context("not started")?;
            child.try_wait()?.context("still running")
        })?;
        self.child = None;
        self.reserve_ports();
        Ok((code.code(), self.log()))
    }

    /// Waits until this node reports that every home is available and no copy is out of sync.
    ///
    /// # Errors
    /// On timeout.
    pub fn wait_for_copies(&self) -> anyhow::Result<()> {
        eventually(WAIT_TIMEOUT, || {
            let answer = self.rest().get("/cluster/homes")?;
            let unsettled = [r#""copying""#, r#""unavailable""#, r#""in_sync":false"#];
            anyhow::ensure!(
                !unsettled.iter().any(|word| answer.text.contains(word)),
                "{}",
                answer.text
            );
            Ok(())
        })
    }

    /// Kills the node with SIGKILL, so data that it has not written is lost.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
            self.reserve_ports();
        }
    }

    fn reserve_ports(&mut self) {
        let Some(Addresses { mqtt, api, cluster }) = &self.addresses else { return };
        let addresses = mqtt.values().chain([api, cluster]);
        self.reserved = addresses.copied().filter_map(reserve).collect();
    }

    /// Sends SIGTERM and waits for a graceful shutdown.
    ///
    /// # Errors
    /// When the node does not exit in time, or its exit code is not 0.
    pub fn stop(&mut self) -> anyhow::Result<()> {
        self.signal(Signal::SIGTERM)?;
        let (code, log) = self.wait_exit(Duration::from_secs(20))?;
        if code != Some(0) {
            bail!("{} ended with {code:?}:\n{log}", self.options.name);
        }
        Ok(())
    }

    /// Sends a signal to the running process, such as SIGSTOP and SIGCONT for a pause. After
    /// SIGSTOP it waits until all threads have stopped, because on a busy machine some could still
    /// answer a request.
    ///
    /// # Errors
    /// When the node does not run.
    pub fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        let child = self.child.as_ref().context("the node does not run")?;
        let pid = Pid::from_raw(i32::try_from(child.id())?);
        kill(pid, signal)?;
        if signal == Signal::SIGSTOP {
            // Pass WNOWAIT, so that if the process has exited, `Child` can still collect its
            // status.
            let ended_or_stopped = WaitPidFlag::WEXITED | WaitPidFlag::WSTOPPED;
            waitid(Id::Pid(pid), ended_or_stopped | WaitPidFlag::WNOWAIT)?;
        }
        Ok(())
    }

    /// Process id of the running node.
    #[must_use]
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Addresses of the last run that became ready.
    ///
    /// # Panics
    /// When the node has never been ready, which is a bug in the test.
    #[must_use]
    pub fn addresses(&self) -> &Addresses {
        self.addresses.as_ref().expect("the test starts the node before it asks for addresses")
    }

    /// Port of the default TCP listener.
    ///
    /// # Panics
    /// As [`Node::addresses`].
    #[must_use]
    pub fn mqtt_port(&self) -> u16 {
        let tcp = self.addresses().mqtt.get("tcp:default");
        tcp.expect("the default TCP listener is on").port()
    }

    /// REST client with the harness's administrator key.
    #[must_use]
    pub fn rest(&self) -> Rest {
        Rest::new(self.addresses().api, API_KEY, API_SECRET)
    }

    /// Sets the actions of a fail point, such as `pause` or `off`.
    ///
    /// # Errors
    /// When the node does not respond, or refuses the actions.
    pub fn fail_point(&self, name: &str, actions: &str) -> anyhow::Result<()> {
        let body = serde_json::json!({ "actions": actions });
        self.rest().put(&format!("/debug/fail-points/{name}"), &body)?.expect(204).map(drop)
    }

    /// The value of the metric `name` on the node's Prometheus page.
    ///
    /// # Errors
    /// When the node does not respond, or has no such metric.
    pub fn metric(&self, name: &str) -> anyhow::Result<f64> {
        let text = self.rest().get("/prometheus/stats")?.text;
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        value.with_context(|| format!("{name} is not in:\n{text}"))?.parse().context("a number")
    }

    #[must_use]
    pub fn data_dir(&self) -> PathBuf {
        self.dir.join("data")
    }

    /// The path of the log of the current (or last) run.
    #[must_use]
    pub fn log_path(&self) -> PathBuf {
        self.dir.join(format!("run-{}.log", self.runs))
    }

    /// A REST client with the harness's key for the given address, with `limit` as its request
    /// timeout.
    #[must_use]
    pub fn rest_at(address: std::net::SocketAddr, limit: Duration) -> Rest {
        Rest::within(address, API_KEY, API_SECRET, limit)
    }

    /// Stops `Drop` from panicking on a fatal log line. The caller checks [`Node::fatal_line`]
    /// instead.
    pub fn disable_log_check(&mut self) {
        self.skip_log_check = true;
    }

    /// The first log line of any run that reports a panic or a broken invariant.
    #[must_use]
    pub fn fatal_line(&self) -> Option<String> {
        (1..=self.runs).find_map(|run| {
            let log = fs::read_to_string(self.dir.join(format!("run-{run}.log"))).ok()?;
            let bad = |l: &&str| l.contains("panicked at") || l.contains("FATAL-INVARIANT");
            Some(format!("run {run}: {}", log.lines().find(bad)?))
        })
    }

    /// Output of the current (or last) run.
    #[must_use]
    pub fn log(&self) -> String {
        fs::read_to_string(self.log_path()).unwrap_or_default()
    }

    fn log_tail(&self) -> String {
        let log = self.log();
        let lines: Vec<_> = log.lines().collect();
        lines[lines.len().saturating_sub(30)..].join("\n")
    }

    /// Appends a line to the file `notes` in the node's folder, to help diagnose a failed run.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn note(&self, text: &str) -> anyhow::Result<()> {
        let path = self.dir.join("notes");
        writeln!(File::options().append(true).create(true).open(path)?, "{text}")?;
        Ok(())
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
        if self.skip_log_check || std::thread::panicking() {
            return;
        }
        if let Some(line) = self.fatal_line() {
            panic!("{} {line}", self.options.name);
        }
    }
}
