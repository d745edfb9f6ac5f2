//! A single broker under test, started from a command line.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use tempfile::TempDir;

use crate::event_loop::Net;
use crate::process::{Monitored, Process};
use crate::rules::{Format, Rule};
use crate::{tls, wan};

/// The maximum number of unacknowledged messages from a broker to one client.
pub(crate) const WINDOW: u16 = 1_000;
/// The in-flight window in comparisons with FlashMQ, which drops messages in the `fanin` benchmark
/// if its window is only [`WINDOW`].
pub(crate) const WIDEST_WINDOW: u16 = u16::MAX;

/// How to start a broker. `{host}`, `{port}` and `{dir}` in the command are replaced.
#[derive(Debug, Clone)]
pub(crate) struct Recipe {
    pub(crate) name: String,
    pub(crate) command: String,
    /// Written to `{dir}/broker.conf` before the start.
    pub(crate) config: Option<String>,
    /// Additional configuration for a TLS listener on `{tls_port}`.
    pub(crate) tls: Option<&'static str>,
    /// Additional configuration for a WebSocket listener on `{ws_port}`.
    pub(crate) websocket: Option<&'static str>,
    /// Additional configuration that loads access rules from `{dir}/acl.conf`, and their format.
    pub(crate) rules: Option<(&'static str, Format)>,
    /// A command that prints the version in its first line.
    version_command: String,
}

impl Recipe {
    /// A recipe for any other broker, given only its start command.
    pub(crate) fn other(name: &str, command: &str) -> Self {
        let program = command.split_whitespace().next().unwrap_or_default();
        let version_command = format!("{program} version");
        Self {
            name: name.into(),
            command: command.into(),
            config: None,
            tls: None,
            websocket: None,
            rules: None,
            version_command,
        }
    }

    /// The recipe for FlashMQ. It drops messages that exceed its window or buffers, so both limits
    /// are very high.
    pub(crate) fn flashmq(binary: &str) -> Self {
        let config = format!(
            "allow_anonymous true\nlog_level none\nmax_qos_msg_pending_per_client {WIDEST_WINDOW}\n\
             max_qos_bytes_pending_per_client 1073741824\nclient_max_write_buffer_size 1073741824\n\
             listen {{\nprotocol mqtt\ninet_protocol ip4\ninet4_bind_address {{host}}\n\
             port {{port}}\ntcp_nodelay true\n}}\n"
        );
        let tls = "listen {\nprotocol mqtt\ninet_protocol ip4\ninet4_bind_address {host}\n\
                   port {tls_port}\ntcp_nodelay true\n\
                   fullchain {dir}/cert.pem\nprivkey {dir}/key.pem\n}\n";
        let websocket = "listen {\nprotocol websockets\ninet_protocol ip4\n\
                         inet4_bind_address {host}\nport {ws_port}\ntcp_nodelay true\n}\n";
        Self {
            name: "FlashMQ".into(),
            // Point `$HOME` at the temporary folder, because FlashMQ leaves a lock file there.
            command: format!("env HOME={{dir}} {binary} --config-file {{dir}}/broker.conf"),
            config: Some(config),
            tls: Some(tls),
            websocket: Some(websocket),
            rules: Some(("mosquitto_acl_file {dir}/acl.conf\n", Format::Mosquitto)),
            version_command: format!("{binary} --version"),
        }
    }

    /// The installed mosquitto, configured as described in docs/benchmarks.md.
    pub(crate) fn mosquitto() -> Self {
        Self::mosquitto_with("mosquitto", WINDOW)
    }

    /// A mosquitto that keeps `window` messages in flight to a client, and queues all others.
    pub(crate) fn mosquitto_with(binary: &str, window: u16) -> Self {
        let config = format!(
            "listener {{port}} {{host}}\nallow_anonymous true\nmax_inflight_messages {window}\n\
             max_queued_messages 0\nset_tcp_nodelay true\npersistence false\nlog_type none\n"
        );
        let tls = "listener {tls_port} {host}\ncertfile {dir}/cert.pem\nkeyfile {dir}/key.pem\n";
        Self {
            name: "mosquitto".into(),
            command: format!("{binary} -c {{dir}}/broker.conf"),
            config: Some(config),
            tls: Some(tls),
            websocket: Some("listener {ws_port} {host}\nprotocol websockets\nsocket_domain ipv4\n"),
            rules: Some(("acl_file {dir}/acl.conf\n", Format::Mosquitto)),
            version_command: format!("{binary} -h"),
        }
    }

    /// The broker's name, followed by its version if the program reports one.
    pub(crate) fn title(&self) -> String {
        let (program, flag) = self.version_command.rsplit_once(' ').unwrap_or_default();
        let output = Command::new(program).arg(flag).output().map(|o| o.stdout).unwrap_or_default();
        let text = String::from_utf8_lossy(&output);
        let mut words = text.lines().next().unwrap_or_default().split_whitespace();
        let version = words.find(|word| word.contains('.') && word.contains(char::is_numeric));
        version.map_or_else(|| self.name.clone(), |version| format!("{} {version}", self.name))
    }

    /// [`Recipe::mosquitto`] with a bridge that forwards messages matching `filter` to `remote`.
    pub(crate) fn mosquitto_bridge(filter: &str, remote: SocketAddr) -> Self {
        Self::mosquitto().bridged(filter, remote, 5)
    }

    /// Adds a bridge to the recipe of a mosquitto.
    pub(crate) fn bridged(self, filter: &str, remote: SocketAddr, keepalive_s: u16) -> Self {
        let bridge = format!(
            "connection bench\naddress {remote}\ntopic {filter} out 1\ncleansession false\n\
             bridge_protocol_version mqttv50\nnotifications false\nrestart_timeout 1\n\
             keepalive_interval {keepalive_s}\n"
        );
        Self { config: self.config.map(|config| config + &bridge), ..self }
    }

    /// One SpanMQ node in `--dev` mode, with the same in-flight window as mosquitto.
    pub(crate) fn spanmq(binary: &str) -> Self {
        Self::spanmq_with(binary, WINDOW)
    }

    /// [`Recipe::spanmq`] with the given in-flight window.
    pub(crate) fn spanmq_with(binary: &str, window: u16) -> Self {
        let command = format!(
            "{binary} start --config {{dir}}/broker.conf --dev --init --node-name bench@127.0.0.1 --data-dir {{dir}}/data \
             --listen-mqtt 127.0.0.1:{{port}} --listen-api 127.0.0.1:0 --listen-cluster 127.0.0.1:0"
        );
        let config = format!(
            "mqtt.max_inflight = {window}\nmqtt.max_awaiting_rel = {window}\n\
             log.console.level = error\n"
        );
        let tls = "listeners.ssl.default { bind = \"{host}:{tls_port}\", ssl_options {\n\
                   certfile = \"{dir}/cert.pem\", keyfile = \"{dir}/key.pem\" } }\n";
        let rules = "authorization.sources = [{ type = file, path = \"{dir}/acl.conf\" }]\n";
        Self {
            config: Some(config),
            tls: Some(tls),
            websocket: Some("listeners.ws.default.bind = \"{host}:{ws_port}\"\n"),
            rules: Some((rules, Format::Spanmq)),
            ..Self::other("spanmq", &command)
        }
    }

    /// [`Recipe::spanmq_with`] for the binary of the packages, to show beside the plain build.
    pub(crate) fn packaged(binary: &str, window: u16) -> Self {
        Self { name: PACKAGED.into(), ..Self::spanmq_with(binary, window) }
    }

    pub(crate) fn is_packaged(&self) -> bool {
        self.name == PACKAGED
    }

    /// [`Recipe::spanmq`] with the given `durability` setting.
    pub(crate) fn durable(binary: &str, durability: &str) -> Self {
        Self::changed(binary, durability, &format!("durability = {durability}"))
    }

    /// [`Recipe::spanmq`] with one more line of configuration, which `label` names in the results.
    pub(crate) fn changed(binary: &str, label: &str, setting: &str) -> Self {
        let recipe = Self::spanmq(binary);
        let config = recipe.config.as_ref().map(|config| format!("{config}{setting}\n"));
        Self { name: format!("spanmq, {label}"), config, ..recipe }
    }
}

const PACKAGED: &str = "packaged spanmq";

/// The listener that the clients of a run connect to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Listener {
    Tcp,
    Tls,
    WebSocket,
}

/// A running broker. Dropping it kills the process and removes its folder.
pub(crate) struct Broker {
    process: Process,
    pub(crate) address: SocketAddr,
    tls: Option<Arc<rustls::ClientConfig>>,
    listener: Listener,
    _dir: TempDir,
}

impl Broker {
    pub(crate) fn start(recipe: &Recipe) -> anyhow::Result<Self> {
        Self::start_at(recipe, Ipv4Addr::LOCALHOST.into())
    }

    /// [`Broker::start`] on the given loopback address, which may be at the far end of the emulated
    /// WAN.
    pub(crate) fn start_at(recipe: &Recipe, host: IpAddr) -> anyhow::Result<Self> {
        Self::launch(recipe, host, Listener::Tcp, &[])
    }

    /// Like [`Broker::start`], but with `is_tls` the broker's `address` is a TLS listener.
    pub(crate) fn start_with(recipe: &Recipe, is_tls: bool) -> anyhow::Result<Self> {
        Self::start_for(recipe, if is_tls { Listener::Tls } else { Listener::Tcp }, &[])
    }

    /// Like [`Broker::start`], but the broker's `address` is `listener`, and it enforces `rules` if
    /// there are any.
    pub(crate) fn start_for(
        recipe: &Recipe,
        listener: Listener,
        rules: &[Rule],
    ) -> anyhow::Result<Self> {
        Self::launch(recipe, Ipv4Addr::LOCALHOST.into(), listener, rules)
    }

    /// A load generator that uses TLS or WebSocket if this broker's listener does.
    pub(crate) fn net(&self) -> anyhow::Result<Net> {
        match self.listener {
            Listener::WebSocket => Net::with_websocket(),
            Listener::Tcp | Listener::Tls => Net::with_tls(self.tls.clone()),
        }
    }

    fn launch(
        recipe: &Recipe,
        host: IpAddr,
        listener: Listener,
        rules: &[Rule],
    ) -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        let free = || TcpListener::bind("127.0.0.1:0");
        let (port, second_port) = (free()?.local_addr()?.port(), free()?.local_addr()?.port());
        let tls = (listener == Listener::Tls).then(|| tls::issue(dir.path())).transpose()?;
        let (mut extra, client_port) = match listener {
            Listener::Tcp => (String::new(), port),
            Listener::Tls => (recipe.tls.context("no TLS with --other")?.into(), second_port),
            Listener::WebSocket => {
                (recipe.websocket.context("no WebSocket with --other")?.into(), second_port)
            }
        };
        if !rules.is_empty() {
            let (setting, format) = recipe.rules.context("no access rules with --other")?;
            fs::write(dir.path().join("acl.conf"), format.file(rules))?;
            extra += setting;
        }
        let fill = |text: &str| {
            text.replace("{host}", &host.to_string())
                .replace("{port}", &port.to_string())
                .replace("{tls_port}", &second_port.to_string())
                .replace("{ws_port}", &second_port.to_string())
                .replace("{dir}", &dir.path().display().to_string())
        };
        if let Some(config) = &recipe.config {
            fs::write(dir.path().join("broker.conf"), fill(config) + &fill(&extra))?;
        }
        let command = wan::command_at(host, &fill(&recipe.command));
        let process = Process::start(&command, &dir.path().join("log"))?;
        let address = SocketAddr::from((host, client_port));
        let mut broker = Self { process, address, tls, listener, _dir: dir };
        broker.wait_until_listening(&recipe.name)?;
        broker.wait_until_idle()?;
        Ok(broker)
    }

    /// Waits until the broker stops using CPU. It may listen before its startup is complete, and
    /// the remaining startup work must not be measured.
    fn wait_until_idle(&self) -> anyhow::Result<()> {
        const POLL: Duration = Duration::from_millis(50);
        for _ in 0..40 {
            let before = self.cpu()?;
            std::thread::sleep(POLL);
            if self.cpu()? - before < POLL / 10 {
                break;
            }
        }
        Ok(())
    }

    fn wait_until_listening(&mut self, name: &str) -> anyhow::Result<()> {
        let start = Instant::now();
        while wan::in_netns(self.address.ip(), || TcpStream::connect(self.address))?.is_err() {
            self.process.ensure_running().with_context(|| format!("{name} does not start"))?;
            if start.elapsed() > Duration::from_secs(20) {
                bail!("{name} does not listen on {} after 20 s", self.address);
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok(())
    }
}

impl Monitored for Broker {
    fn pids(&self) -> Vec<u32> {
        self.process.pids()
    }
}
