//! Validation across settings, and checks of the files that settings refer to.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use crate::check_access;
use crate::error::{Problem, Warning};
use crate::findings::{Findings, Origins};
use crate::model::{Config, Durability, ServerTls, TlsVerify};
use crate::origin::{KeyPath, Origin};
use crate::types::BindAddr;
use spanmq_link_protocol::config::Secret;

/// Runs the checks that need no file access.
pub(crate) fn rules(config: &Config, origin: &Origins<'_>, findings: &mut Findings) {
    binds(config, origin, findings);
    bootstrap_and_join(config, origin, findings);
    access(config, origin, findings);
    for (at, tls) in tls_servers(config) {
        server_tls(&at, tls, origin, findings);
    }
    for listener in config.listeners.enabled().filter(|it| !is_mountpoint(it.mountpoint)) {
        let key = KeyPath::of("listeners")
            .child(listener.kind.as_str())
            .child(listener.name)
            .child("mountpoint");
        let reason = "write a prefix that ends with /, such as \"tenants/${username}/\": without wildcards or a leading $, \
                      and with a / after each ${username} and ${clientid}";
        findings.error(origin(&key), Problem::Unusable { key, reason: reason.into() });
    }
    let problem = match config.session.copies {
        None | Some(1) => None,
        Some(3) if config.durability == Durability::Memory => {
            Some("`session.copies = 3` needs a journal to copy: set `durability = local`")
        }
        Some(3) => None,
        Some(_) => Some("`session.copies` must be 1 or 3"),
    };
    if let Some(problem) = problem {
        findings.conflict(origin(&KeyPath::of("session.copies")), problem);
    }
    let raft = &config.raft;
    if raft.election_timeout < raft.heartbeat_interval * 3 {
        findings.conflict(
            origin(&KeyPath::of("raft.election_timeout")),
            "`raft.election_timeout` must be at least three times `raft.heartbeat_interval`, or a \
             late heartbeat starts an election",
        );
    }
}

/// Returns every listen address, with its configuration key.
fn binds_of(config: &Config) -> Vec<(KeyPath, BindAddr)> {
    let mut binds: Vec<_> = config
        .listeners
        .enabled()
        .map(|listener| {
            let at = KeyPath::of("listeners").child(listener.kind.as_str()).child(listener.name);
            (at.child("bind"), listener.bind)
        })
        .collect();
    let api = &config.dashboard.listeners;
    if api.http.enable {
        binds.push((KeyPath::of("dashboard.listeners.http.bind"), api.http.bind));
    }
    if let Some(bind) = api.https.as_ref().filter(|https| https.enable).and_then(|https| https.bind)
    {
        binds.push((KeyPath::of("dashboard.listeners.https.bind"), bind));
    }
    binds.push((KeyPath::of("cluster.listen"), config.cluster.listen));
    binds
}

fn binds(config: &Config, origin: &Origins<'_>, findings: &mut Findings) {
    let binds = binds_of(config);
    for (index, (key, bind)) in binds.iter().enumerate() {
        if config.dev && !bind.is_loopback() {
            findings.conflict(
                origin(key),
                format!("`{key}`: {} is not a loopback address, which --dev requires", bind.0),
            );
        }
        let earlier = binds.iter().take(index).find(|(_, other)| overlap(other.0, bind.0));
        if let Some((other, _)) = earlier {
            findings.conflict(
                origin(key),
                format!("`{key}`: {} is already taken by `{other}`", bind.0),
            );
        }
    }
    let http = &config.dashboard.listeners.http;
    if http.enable && !http.bind.is_loopback() && !config.insecure && !config.dev {
        let key = KeyPath::of("dashboard.listeners.http.bind");
        findings.conflict(
            origin(&key),
            format!(
                "`{key}`: {} would serve the API without TLS beyond this machine; use \
                 `dashboard.listeners.https`, or --insecure if you must",
                http.bind.0
            ),
        );
    }
}

fn overlap(one: SocketAddr, other: SocketAddr) -> bool {
    let any = one.ip().is_unspecified() || other.ip().is_unspecified();
    let same = one.ip() == other.ip() || any && one.is_ipv4() == other.is_ipv4();
    one.port() != 0 && one.port() == other.port() && same
}

fn bootstrap_and_join(config: &Config, origin: &Origins<'_>, findings: &mut Findings) {
    let cluster = &config.cluster;
    let seeds = KeyPath::of("cluster.join.seeds");
    let joins = !cluster.join.seeds.is_empty();
    if cluster.init && joins {
        findings.conflict(
            origin(&seeds),
            "--init creates a new cluster and --join joins an existing one; use only one of them",
        );
    }
    if joins && cluster.join.token.is_none() && cluster.ssl.is_none() && !config.dev {
        findings.missing(
            origin(&seeds),
            KeyPath::of("cluster.join.token"),
            "joining needs the token that `spanmq cluster token` prints on a member",
        );
    }
    if cluster.join.token.is_some() && !joins && !cluster.init {
        let key = KeyPath::of("cluster.join.token");
        let explanation = "a join token needs --join, and a cluster secret needs --join or --init";
        findings.missing(origin(&key), seeds, explanation);
    }
    if let Some(advertise) = cluster.advertise.as_ref().filter(|address| address.port == 0) {
        let key = KeyPath::of("cluster.advertise");
        let problem = Problem::BadValue {
            key: key.clone(),
            found: advertise.to_string(),
            expected:
                "an address that other members can connect to; port 0 is valid only for listening"
                    .into(),
        };
        findings.error(origin(&key), problem);
    }
    if let Some(tls) = &cluster.ssl {
        let at = KeyPath::of("cluster.ssl");
        let files = [
            ("cacertfile", tls.cacertfile.is_some()),
            ("certfile", tls.certfile.is_some()),
            ("keyfile", tls.keyfile.is_some()),
        ];
        for (field, _) in files.into_iter().filter(|(_, given)| !given) {
            let why = "the cluster port uses mutual TLS, so it needs all three files";
            findings.missing(origin(&at), at.child(field), why);
        }
        if tls.member_name.is_none() {
            let message = "is not set, so every certificate of that CA can join the cluster and \
                           read all of it; set it unless the CA issues only those of members";
            let key = at.child("member_name");
            findings.warnings.push(Warning::Advice {
                key,
                origin: origin(&at),
                message: message.into(),
            });
        }
    }
}

fn access(config: &Config, origin: &Origins<'_>, findings: &mut Findings) {
    check_access::rules(config, origin, findings);
    let password = KeyPath::of("dashboard.default_password");
    match config.dashboard.default_password.as_ref().map(Secret::reveal) {
        Some("") => findings.conflict(origin(&password), format!("`{password}` is empty")),
        Some("public") => findings.conflict(
            origin(&password),
            format!(
                "`{password}` is a well-known default password; leave it out to get a random one"
            ),
        ),
        _ => {}
    }
    let has_no_authenticator = !config.authentication.iter().any(|source| source.enable);
    if has_no_authenticator && !config.allow_anonymous && !config.dev {
        let key = KeyPath::of("authentication");
        findings.warnings.push(Warning::Advice {
            origin: origin(&key),
            key,
            message: "is empty and anonymous clients are refused: MQTT clients need a user \
                      (`spanmq users add NAME`), or start with --allow-anonymous"
                .into(),
        });
    }
}

/// Returns the paths that contain this node's private keys: its key files and its data folder.
#[must_use]
pub fn own_secrets(config: &Config) -> Vec<PathBuf> {
    let servers = tls_servers(config);
    let servers = servers.into_iter().filter_map(|(_, tls)| tls.keyfile.clone());
    let cluster = config.cluster.ssl.as_ref().and_then(|tls| tls.keyfile.clone());
    servers.chain(cluster).chain([config.node.data_dir.clone()]).collect()
}

/// Returns the files of the certificates that this node presents or trusts, each with its key. Those of
/// links are not included.
#[must_use]
pub fn certificate_files(config: &Config) -> Vec<(KeyPath, PathBuf)> {
    let mut files = named_files(config);
    files.retain(|(key, _)| key.segments().last().is_some_and(|it| it.ends_with("certfile")));
    let numbered = |list: &str, index: usize| KeyPath::of(list).child((index + 1).to_string());
    let logins = config.authentication.iter().enumerate().filter(|(_, it)| it.enable);
    let logins = logins.map(|(index, it)| (numbered("authentication", index), &it.ssl));
    let rules = config.authorization.sources.iter().enumerate().filter(|(_, it)| it.enable);
    let rules = rules.map(|(index, it)| (numbered("authorization.sources", index), &it.ssl));
    for (at, tls) in logins.chain(rules) {
        for (field, path) in [("cacertfile", &tls.cacertfile), ("certfile", &tls.certfile)] {
            files.extend(path.clone().map(|path| (at.child("ssl").child(field), path)));
        }
    }
    let provider = config.dashboard.oidc.as_ref().and_then(|it| it.cacertfile.clone());
    files.extend(provider.map(|path| (KeyPath::of("dashboard.oidc.cacertfile"), path)));
    files
}

/// Whether `template` is a valid mountpoint. Each placeholder must end a topic level, so that
/// different names never yield the same topic.
fn is_mountpoint(template: &str) -> bool {
    let plain = template.replace("${username}/", "name/").replace("${clientid}/", "name/");
    let is_valid = plain.ends_with('/')
        && !plain.starts_with('$')
        && !plain.contains(['+', '#', '\0'])
        && !plain.contains("${");
    template.is_empty() || is_valid
}

/// Returns the TLS settings of every enabled listener, with their configuration key.
fn tls_servers(config: &Config) -> Vec<(KeyPath, &ServerTls)> {
    let mqtt = config.listeners.enabled().filter_map(|listener| {
        let at = KeyPath::of("listeners").child(listener.kind.as_str()).child(listener.name);
        Some((at.child("ssl_options"), listener.tls?))
    });
    let https = config.dashboard.listeners.https.as_ref().filter(|https| https.enable);
    mqtt.chain(
        https.map(|https| {
            (KeyPath::of("dashboard.listeners.https.ssl_options"), &https.ssl_options)
        }),
    )
    .collect()
}

/// Whether any TLS server fetches revocation lists, and so uses `crl_cache`.
pub(crate) fn fetches_crls(config: &Config) -> bool {
    tls_servers(config).iter().any(|(_, tls)| tls.enable_crl_check)
}

fn server_tls(at: &KeyPath, tls: &ServerTls, origin: &Origins<'_>, findings: &mut Findings) {
    let nearest = || match origin(at) {
        Origin::Default => at.parent().map_or(Origin::Default, |parent| origin(&parent)),
        origin => origin,
    };
    for (field, file) in [("certfile", &tls.certfile), ("keyfile", &tls.keyfile)] {
        if file.is_none() && !(tls.is_self_signed() && at.starts_with(&KeyPath::of("listeners"))) {
            findings.missing(nearest(), at.child(field), "a TLS listener needs it");
        }
    }
    let verifies = tls.verify == TlsVerify::VerifyPeer;
    if verifies && tls.cacertfile.is_none() {
        let why = "verify_peer checks client certificates against it";
        findings.missing(nearest(), at.child("cacertfile"), why);
    }
    let checks = [
        ("fail_if_no_peer_cert", tls.fail_if_no_peer_cert),
        ("crlfile", tls.crlfile.is_some()),
        ("enable_crl_check", tls.enable_crl_check),
    ];
    for (field, _) in checks.into_iter().filter(|(_, is_on)| *is_on && !verifies) {
        let key = at.child(field);
        findings.conflict(origin(&key), format!("`{key}` needs verify = verify_peer"));
    }
    let of_mqtt = [("enable_crl_check", tls.enable_crl_check), ("self_signed", tls.self_signed)];
    let is_api = at.starts_with(&KeyPath::of("dashboard"));
    for (field, _) in of_mqtt.into_iter().filter(|(_, is_on)| *is_on && is_api) {
        let (key, message) = (at.child(field), "has no effect on the API; remove it".into());
        findings.warnings.push(Warning::Advice { origin: origin(&key), key, message });
    }
    if tls.versions.is_empty() {
        let key = at.child("versions");
        findings.conflict(origin(&key), format!("`{key}` is empty: no client could connect"));
    }
}

/// Checks that every named file can be read, and replaces `file://` secrets by their content.
pub(crate) fn files(
    config: &mut Config,
    base: &Path,
    read: &dyn Fn(&Path) -> io::Result<String>,
    origin: &Origins<'_>,
    findings: &mut Findings,
) {
    for (key, path) in named_files(config) {
        // Only check that the file is readable. It may be binary, and its consumer validates the
        // content.
        if let Err(error) = read(&path).or_else(accept_binary) {
            let reason = reason(&error);
            findings.error(origin(&key), Problem::File { key, path, reason });
        }
    }
    check_access::rebase_keys(config, base);
    for (key, secret) in check_access::secrets(config) {
        let Some(path) = secret.file() else { continue };
        let path = base.join(path);
        match read(&path) {
            Ok(text) => *secret = Secret::new(text.trim_end()),
            Err(error) => {
                let reason = reason(&error);
                findings.error(origin(&key), Problem::File { key, path, reason });
            }
        }
    }
}

fn accept_binary(error: io::Error) -> io::Result<String> {
    if error.kind() == io::ErrorKind::InvalidData { Ok(String::new()) } else { Err(error) }
}

pub(crate) fn reason(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::NotFound => "no such file".into(),
        io::ErrorKind::PermissionDenied => {
            format!("{error}; the user that runs the node must be able to read it")
        }
        _ => error.to_string(),
    }
}

fn named_files(config: &Config) -> Vec<(KeyPath, PathBuf)> {
    let mut files = vec![];
    let mut add = |key: KeyPath, path: &Option<PathBuf>| {
        files.extend(path.clone().map(|path| (key, path)));
    };
    for (at, tls) in tls_servers(config) {
        add(at.child("cacertfile"), &tls.cacertfile);
        add(at.child("certfile"), &tls.certfile);
        add(at.child("keyfile"), &tls.keyfile);
        add(at.child("crlfile"), &tls.crlfile);
    }
    add(KeyPath::of("banned.bootstrap_file"), &config.banned.bootstrap_file);
    if let Some(tls) = &config.cluster.ssl {
        let at = KeyPath::of("cluster.ssl");
        add(at.child("cacertfile"), &tls.cacertfile);
        add(at.child("certfile"), &tls.certfile);
        add(at.child("keyfile"), &tls.keyfile);
    }
    add(KeyPath::of("cluster.dial_map"), &config.cluster.dial_map);
    add(KeyPath::of("api_key.bootstrap_file"), &config.api_key.bootstrap_file);
    for (index, source) in config.authorization.sources.iter().enumerate() {
        let at = KeyPath::of("authorization.sources").child((index + 1).to_string());
        if source.enable {
            add(at.child("path"), &source.path);
            add(at.child("bootstrap_file"), &source.bootstrap_file);
        }
    }
    for (index, source) in config.authentication.iter().enumerate() {
        let at = KeyPath::of("authentication").child((index + 1).to_string());
        if source.enable {
            add(at.child("bootstrap_file"), &source.bootstrap_file);
        }
    }
    files
}
