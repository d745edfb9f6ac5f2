//! Shows for each security key of the configuration reference that it changes what a node does.

mod listeners;
mod logins;
mod web;

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use cluster_tests::harness::{Cluster, Node, NodeOptions, command};

const REFERENCE: &str = include_str!("../../../../docs/configuration.md");

/// A key is about security if it begins with one of the first words, or contains one of the second.
const SECURITY: (&str, &str) = (
    "authentication authorization banned flapping_detect crl_cache api_key dashboard cluster.ssl \
     cluster.join.token allow_anonymous insecure dev",
    "ssl_options cert allowed_origins mountpoint proxy_protocol",
);

/// The last parts of those keys that admit or refuse nobody: they tune speed, size, addresses or texts.
const TUNING: &str = "pool_size connect_timeout request_timeout http_timeout proxy_protocol_timeout \
    capacity salt_rounds max_body_size bind label";

/// Keys that a test elsewhere covers, and the name of that test. A `*` stands for any kind of listener.
const ELSEWHERE: &[(&str, &str)] = &[
    (
        "listeners.*.NAME.mountpoint",
        "mountpoint_applies_to_publishes_subscriptions_retained_messages_and_wills",
    ),
    ("listeners.*.NAME.proxy_protocol", "proxy_protocol_sets_the_client_address"),
    (
        "listeners.*.NAME.websocket.allowed_origins",
        "websocket_listener_rejects_origins_that_are_not_allowed",
    ),
    (
        "mqtt.peer_cert_as_login",
        "certificate_replaces_the_password_of_its_namesake_only_in_an_upgraded_cluster",
    ),
    (
        "mqtt.peer_cert_as_username mqtt.cert_subject_format",
        "certificate_cn_or_dn_can_serve_as_the_username",
    ),
    (
        "crl_cache.refresh_interval",
        "crl_from_a_distribution_point_applies_only_if_signed_by_the_ca",
    ),
    ("cluster.join.token", "revoked_join_token_is_refused_and_other_tokens_stay_valid"),
    (
        "cluster.ssl.cacertfile cluster.ssl.certfile cluster.ssl.keyfile",
        "node_joins_only_with_a_certificate_of_the_clusters_own_ca",
    ),
    ("cluster.ssl.member_name", "node_joins_only_with_a_certificate_that_has_the_member_name"),
    ("insecure", "non_loopback_api_requires_tls_or_the_insecure_setting"),
    ("dev", "dev_mode_restricts_all_listeners_to_loopback"),
    ("api_key.bootstrap_file", "api_key_is_revoked_when_removed_from_the_bootstrap_file"),
    ("dashboard.listeners.http.enable", "https_only_api_accepts_only_the_configured_tls_versions"),
    ("banned.bootstrap_file", "bootstrap_file_bans_apply_before_the_password_check_until_removed"),
    (
        "authorization.include_mountpoint",
        "acl_rules_match_the_prefixed_topic_only_with_include_mountpoint",
    ),
    ("authorization.check_on_delivery", "rule_sets_apply_to_deliveries_and_wills"),
    ("authorization.sources[].type", "configuration_places_or_disables_the_database"),
    ("authorization.sources[].max_rules", "provisioning_requests_get_emqx_status_codes"),
    ("authentication[].backend", "the_first_authenticator_that_knows_the_user_decides"),
    ("authentication[].strict_claims", "token_for_an_audience_that_is_not_configured_is_refused"),
    (
        "authentication_settings.ignore_backend_failures authentication[].on_missing_jwt",
        "hardened_profile_stops_the_chain_at_a_failure_or_a_missing_token",
    ),
    ("authentication[].from", "jwt_acl_and_expiry_apply_to_a_relayed_client_after_a_restart"),
    (
        "authentication[].mechanism authentication[].algorithm authentication[].public_key",
        "jwt_is_verified_with_a_public_key_file_that_can_be_reloaded",
    ),
    (
        "authentication[].use_jwks authentication[].endpoint authentication[].refresh_interval \
         authentication[].verify_claims",
        "jwt_login_accepts_only_valid_tokens_across_jwks_rotation_and_outage",
    ),
    (
        "authentication[].disconnect_after_expire authentication[].deny_after_expire",
        "client_with_expired_jwt_stays_connected_without_rights_if_so_configured",
    ),
];

/// The key of [`fixed_key`], encrypted with the password `planted`.
const ENCRYPTED_KEY: &str = "-----BEGIN ENCRYPTED PRIVATE KEY-----
MIGaMFYGCSqGSIb3DQEFDTBJMCgGCSqGSIb3DQEFDDAbBAgFSQL4WqQLrAIBCjAM
BggqhkiG9w0CCQUAMB0GCWCGSAFlAwQBKgQQx4FRvEGfcQL45ZTP1/+EvwRAD5+f
R7Ei5as1Xbyi6oMQR/hvFRWpczpdGIRU1cRXtFnvophpg2G7+EEtdhzcsfZLpmEY
JKEbS0T+R7bQlIguRg==
-----END ENCRYPTED PRIVATE KEY-----
";

/// An Ed25519 key whose seed is 32 sevens.
pub(crate) fn fixed_key() -> Result<rcgen::KeyPair> {
    let head = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
    Ok([&head[..], &[7; 32]].concat().try_into()?)
}

/// Whether a node does something, such as admit a certain client.
type Probe = Box<dyn Fn(&Node) -> Result<bool>>;

/// A configuration in which one key decides the outcome of a probe.
struct Case {
    key: String,
    /// The configuration without the key, and with it.
    configs: [String; 2],
    /// The outcome with the key. A configuration that the node refuses counts as false.
    expected: bool,
    probe: Probe,
}

/// The cases of one section of the reference.
struct Section<'a> {
    all: &'a mut Vec<Case>,
    /// What the keys begin with in the reference.
    prefix: &'a str,
    /// The configuration, in which `HERE` stands for the settings of the section.
    template: String,
}

impl Section<'_> {
    /// Adds a case for the key of `setting`, which is written as `key = value`, and overrides `base`.
    fn add(
        &mut self,
        (base, setting): (&str, &str),
        expected: bool,
        probe: impl Fn(&Node) -> Result<bool> + 'static,
    ) {
        let name = setting.split(" = ").next().unwrap().replace("x-marked", "NAME");
        let configs =
            ["", setting].map(|it| self.template.replace("HERE", &format!("{base}\n{it}\n")));
        let key = format!("{}{name}", self.prefix);
        self.all.push(Case { key, configs, expected, probe: Box::new(probe) });
    }
}

/// Starts a node without the liberties of `--dev`.
fn start(config: &str) -> Result<Cluster> {
    static SECRET: std::sync::OnceLock<String> = std::sync::OnceLock::new();
    let secret = SECRET.get_or_init(|| command(&["cluster", "secret"], &[], b"", 0).unwrap().0);
    let (flags, config) = (vec!["--join-token".into(), secret.clone()], Some(config.to_owned()));
    Cluster::start_with("keys", 1, &NodeOptions { flags, config, ..NodeOptions::default() })
}

/// The keys of the reference, and whether a reload applies each.
fn reference() -> impl Iterator<Item = (String, bool)> {
    let rows = REFERENCE.split("## Keys of EMQX").next().unwrap().lines();
    let rows = rows.filter(|row| row.ends_with("| reload |") || row.ends_with("| restart |"));
    let rows = rows.filter_map(|row| Some((row.split('`').nth(1)?, row.ends_with("| reload |"))));
    rows.flat_map(|(keys, reloads)| expand(keys).into_iter().map(move |key| (key, reloads)))
}

/// Expands `a.{b,c}.d` into `a.b.d` and `a.c.d`.
fn expand(keys: &str) -> Vec<String> {
    match Vec::from_iter(keys.split(['{', '}']))[..] {
        [head, words, tail] => words.split(',').map(|word| format!("{head}{word}{tail}")).collect(),
        _ => vec![keys.to_owned()],
    }
}

/// Runs each case without its key and with it. Those that a reload applies share a node that starts
/// with `first`.
fn run(first: &str, cases: Vec<Case>) -> Result<()> {
    let mut shared = None;
    for Case { key, configs, expected, probe } in cases {
        let (_, reloads) = reference().find(|it| it.0 == key).context(key.clone())?;
        for (config, expected) in configs.iter().zip([!expected, expected]) {
            let mut own = None;
            let node = if reloads {
                shared = Some(shared.map_or_else(|| start(first), Ok)?);
                let node = &mut shared.as_mut().unwrap().nodes[0];
                node.write_config(config)?;
                node.reload()?.then_some(&*node).context(node.log())
            } else {
                start(config).map(|it| &own.insert(it).nodes[0])
            };
            let outcome = node.as_ref().map_or(Ok(false), |it| probe(it)).context(key.clone())?;
            let log = node.map_or_else(|error| format!("{error:#}"), Node::log);
            ensure!(outcome == expected, "{key}: {outcome} with\n{config}\n{log}");
        }
    }
    Ok(())
}

fn sources(folder: &Path) -> Result<String> {
    let text = |entry: std::io::Result<std::fs::DirEntry>| match entry?.path() {
        path if path.is_dir() => sources(&path),
        path => Ok(std::fs::read_to_string(path).unwrap_or_default()),
    };
    folder.read_dir()?.map(text).collect()
}

#[test]
fn every_security_key_of_the_reference_has_a_case() -> Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let tests = sources(&root.join("tests"))? + &sources(&root.join("../node/config/tests"))?;
    let mut covered = BTreeSet::new();
    for (keys, test) in ELSEWHERE {
        ensure!(tests.contains(&format!("fn {test}(")), "there is no test {test}");
        let kinds = ["tcp", "ssl", "ws", "wss"];
        covered
            .extend(keys.split_whitespace().flat_map(|key| kinds.map(|it| key.replace('*', it))));
    }
    let (files, service, provider) =
        (listeners::Files::new()?, logins::service()?, web::provider()?);
    let listeners = listeners::KINDS.into_iter().flat_map(|kind| listeners::cases(&files, kind));
    let others =
        [logins::cases(&service)?, logins::service_cases(&service)?, web::cases(&provider)];
    covered.extend(listeners.chain(others.into_iter().flatten()).map(|case| case.key));
    let is_security = |key: &str| {
        let is_list = reference().any(|it| it.0.starts_with(&format!("{key}[]")));
        let is_tuning = TUNING.split_whitespace().any(|it| key.rsplit('.').next() == Some(it));
        let is_named = SECURITY.0.split_whitespace().any(|it| key.starts_with(it))
            || SECURITY.1.split_whitespace().any(|it| key.contains(it));
        is_named && !is_list && !is_tuning
    };
    let keys = Vec::from_iter(reference().map(|(key, _)| key).filter(|key| is_security(key)));
    let missing = Vec::from_iter(keys.iter().filter(|key| !covered.contains(*key)));
    ensure!(keys.len() > 100 && missing.is_empty(), "add a case for each of {missing:?}");
    Ok(())
}
