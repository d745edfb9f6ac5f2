//! Translates a node's configuration into the settings of its components.

pub(crate) mod https;
pub(crate) mod listeners;
pub(crate) mod oidc;
pub(crate) mod secret;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use secret::read_secret;
use spanmq_api::ApiConfig;
use spanmq_config::{
    Config, DenyAction as ConfigDeny, Durability as ConfigDurability, LinksSource,
    MinorityMode as ConfigMinority, OrInfinity, SessionOverflow, SharedStrategy as ConfigStrategy,
    SubscribeVisibility,
};
use spanmq_link_protocol::expiry::ExpirySettings;
use spanmq_linking::LinkingConfig;
use spanmq_mqtt::ServerCertificate;
use spanmq_mqtt::config::{
    BrokerConfig, ConnectionLimits, DenyAction, Durability, Minority, StoreConfig, Visibility,
};
use spanmq_mqtt::rules::{ClientRules, RetainerRules};
use spanmq_port::{ClusterSecret, Credentials, DialMap, GivenFiles, JoinToken};
use spanmq_raft::{FatalHook, PortSecurity, RaftOptions, StartMode};
use spanmq_session::{Elastic, Limits, Overflow, QoS, SharedStrategy};
use spanmq_topic::Charset;

/// File descriptors reserved for files, peers and the API (L4).
const DESCRIPTORS_RESERVED: u64 = 256;

pub(crate) fn raft(config: &Config) -> anyhow::Result<RaftOptions> {
    let cluster = &config.cluster;
    let mut options = RaftOptions::new(
        &config.node.data_dir,
        config.node.name.as_str(),
        cluster.name.as_str(),
        cluster.listen.0,
    );
    // With port 0, leave the advertised address unset: the port is known only after binding.
    options.advertise = match (&cluster.advertise, cluster.listen.0.port()) {
        (Some(advertise), _) => Some(advertise.to_string()),
        (None, 0) => None,
        (None, port) => Some(config.advertised(port).to_string()),
    };
    (options.start_mode, options.secret) = start_mode(config)?;
    options.security = security(config)?;
    if let Some(path) = &cluster.dial_map {
        options.dial_map = DialMap::read(path)?;
    }
    options.heartbeat = config.raft.heartbeat_interval;
    options.election = config.raft.election_timeout * 2;
    options.snapshot_after = config.raft.snapshot_after_entries;
    options.retained_cache_bytes =
        usize::try_from(config.retainer.backend.cache_size.0).unwrap_or(usize::MAX);
    options.voters_max = cluster.voters_max as usize;
    options.on_fatal = FatalHook::new(|_| {
        // Flush the log first, because its last lines explain the fatal error.
        crate::log::finish();
        std::process::exit(70)
    });
    Ok(options)
}

/// Chooses how the node enters a cluster. With `--dev` and without `--join`, the default is
/// `--init`.
fn start_mode(config: &Config) -> anyhow::Result<(StartMode, Option<ClusterSecret>)> {
    let join = &config.cluster.join;
    let text = join.token.as_ref().map(read_secret).transpose().context("cluster.join.token")?;
    let (token, secret) = match text {
        Some(text) if ClusterSecret::is_meant(&text) => {
            (None, Some(ClusterSecret::parse(&text).context("cluster.join.token")?))
        }
        Some(text) => (Some(JoinToken::parse(&text).context("cluster.join.token")?), None),
        None => (None, None),
    };
    let seeds: Vec<String> = join.seeds.iter().map(ToString::to_string).collect();
    anyhow::ensure!(
        !config.cluster.init || token.is_none(),
        "cluster.join.token: --init creates a new cluster, but this is the join token of an existing one; use the token with --join, or use a `spanmq cluster secret` with --init"
    );
    let start_mode = match (config.cluster.init, seeds.is_empty()) {
        (true, _) => StartMode::Init,
        (false, false) => StartMode::Join { seeds, token, timeout: Some(join.timeout) },
        (false, true) if config.dev => StartMode::Init,
        (false, true) => StartMode::Wait,
    };
    Ok((start_mode, secret))
}

fn security(config: &Config) -> anyhow::Result<PortSecurity> {
    if config.dev {
        return Ok(PortSecurity::Dev);
    }
    let Some(ssl) = &config.cluster.ssl else { return Ok(PortSecurity::ClusterCa) };
    let file = |path: &Option<PathBuf>, key: &str| {
        path.clone().with_context(|| format!("cluster.ssl.{key} is missing"))
    };
    let files = GivenFiles {
        ca: file(&ssl.cacertfile, "cacertfile")?,
        certificate: file(&ssl.certfile, "certfile")?,
        key: file(&ssl.keyfile, "keyfile")?,
        member_name: ssl.member_name.clone(),
    };
    Ok(PortSecurity::Given(Credentials::given(&files)?))
}

pub(crate) fn broker(config: &Config) -> anyhow::Result<BrokerConfig> {
    let listeners = config
        .listeners
        .enabled()
        .map(|l| listeners::listener(config, &l))
        .collect::<Result<_, _>>()?;
    let limits = &config.limits;
    let infinite =
        |limit: OrInfinity<u32>, none: usize| limit.finite().map_or(none, |limit| limit as usize);
    Ok(BrokerConfig {
        listeners,
        limits: sessions(config),
        rules: rules(config),
        connections: ConnectionLimits {
            total_max: infinite(limits.max_connections, descriptors()),
            pending_max: limits.pending_connections as usize,
            per_address_max: infinite(limits.connections_per_address, 0),
            accept_per_second: limits.accept_per_second.finite().unwrap_or(0),
            ..ConnectionLimits::default()
        },
        store: StoreConfig {
            durability: match config.durability {
                ConfigDurability::Memory => Durability::Memory,
                ConfigDurability::Local => Durability::Local,
                ConfigDurability::LocalFsync => Durability::LocalFsync,
            },
            taken_out_max: crate::process::available_memory().map(|free| free / 2),
            ..StoreConfig::default()
        },
        subscribe_visibility: match config.cluster.subscribe_visibility {
            SubscribeVisibility::Cluster => Visibility::Cluster,
            SubscribeVisibility::Local => Visibility::Local,
        },
        minority: match config.cluster.minority {
            ConfigMinority::Auto => Minority::Auto,
            ConfigMinority::Available => Minority::Available,
            ConfigMinority::Strict => Minority::Strict,
        },
        drops_denied_wills: config.authorization.denied_will == spanmq_config::DeniedWill::Drop,
        deny_action: match config.authorization.deny_action {
            ConfigDeny::Ignore => DenyAction::Ignore,
            ConfigDeny::Disconnect => DenyAction::Disconnect,
        },
        shared_strategy: shared_strategy(config.mqtt.shared_subscription_strategy),
        client_events: client_events(config),
        sys_interval: config.sys_topics.sys_msg_interval,
        workers: match config.node.workers {
            0 => BrokerConfig::default().workers,
            workers => workers as usize,
        },
    })
}

fn rules(config: &Config) -> ClientRules {
    let (mqtt, retainer) = (&config.mqtt, &config.retainer);
    let information = mqtt.response_information.as_str();
    ClientRules {
        qos_max: QoS::from_u8(mqtt.max_qos_allowed).unwrap_or_default(),
        retain: mqtt.retain_available,
        wildcards: mqtt.wildcard_subscription,
        shared: mqtt.shared_subscription,
        client_id_bytes_max: mqtt.max_clientid_len_bytes as usize,
        charset: if mqtt.refuse_control_characters { Charset::Strict } else { Charset::Standard },
        keep_alive_factor: mqtt.keepalive_multiplier,
        session_expiry_v3_s: lifetime_s(mqtt.session_expiry_interval),
        echo_v3: !mqtt.ignore_loop_deliver,
        message_expiry_s: mqtt.message_expiry_interval.finite().map(seconds),
        response_information: (!information.is_empty()).then(|| information.into()),
        retainer: RetainerRules {
            keeps: retainer.enable,
            expiry_s: Some(seconds(retainer.msg_expiry_interval)).filter(|seconds| *seconds > 0),
            hides_clearing: retainer.stop_publish_clear_msg,
        },
    }
}

fn seconds(time: Duration) -> u32 {
    u32::try_from(time.as_secs()).unwrap_or(u32::MAX)
}

/// A lifetime in seconds, where the highest value means never, as in MQTT.
fn lifetime_s(lifetime: spanmq_config::Lifetime) -> u32 {
    lifetime.time.finite().map_or(u32::MAX, seconds)
}

fn written_s(lifetime: spanmq_config::Lifetime) -> Option<u32> {
    lifetime.is_written.then(|| lifetime_s(lifetime))
}

fn client_events(config: &Config) -> spanmq_mqtt::ClientEvents {
    let events = &config.sys_topics.sys_event_messages;
    let is_on = events.enable && !config.sys_topics.sys_msg_interval.is_zero();
    spanmq_mqtt::ClientEvents {
        connected: is_on && events.client_connected,
        disconnected: is_on && events.client_disconnected,
    }
}

fn shared_strategy(strategy: ConfigStrategy) -> SharedStrategy {
    match strategy {
        ConfigStrategy::Random => SharedStrategy::Random,
        ConfigStrategy::RoundRobin | ConfigStrategy::RoundRobinPerGroup => {
            SharedStrategy::RoundRobin
        }
        ConfigStrategy::Local => SharedStrategy::Local,
        ConfigStrategy::Sticky => SharedStrategy::Sticky,
        ConfigStrategy::HashClientid => SharedStrategy::HashClientid,
        ConfigStrategy::HashTopic => SharedStrategy::HashTopic,
    }
}

/// Returns how many client connections fit into the file descriptor limit after the reserve.
fn descriptors() -> usize {
    let limit = nix::sys::resource::getrlimit(nix::sys::resource::Resource::RLIMIT_NOFILE);
    let soft = limit.map_or(1024, |(soft, _)| soft);
    usize::try_from(soft.saturating_sub(DESCRIPTORS_RESERVED).max(64)).unwrap_or(usize::MAX)
}

fn sessions(config: &Config) -> Limits {
    let (mqtt, limits, retainer) = (&config.mqtt, &config.limits, &config.retainer);
    let count = |limit: OrInfinity<u32>| match limit {
        OrInfinity::Finite(most) if most > 0 => most,
        _ => u32::MAX,
    };
    let base = Limits::default();
    Limits {
        topic_bytes_max: u16::try_from(limits.topic_bytes).unwrap_or(u16::MAX),
        topic_levels_max: u16::try_from(mqtt.max_topic_levels).unwrap_or(u16::MAX),
        filters_per_session_max: count(mqtt.max_subscriptions),
        filters_per_subscribe_max: limits.filters_per_subscribe,
        topic_aliases_max: mqtt.max_topic_alias,
        receive_max: mqtt.max_inflight,
        awaiting_release_max: mqtt.max_awaiting_rel,
        awaiting_release_time: mqtt.await_rel_timeout,
        in_flight_max: mqtt.max_inflight,
        inbox_messages_max: mqtt.max_mqueue_len.map_or(base.inbox_messages_max, count),
        inbox_bytes_max: limits.session_memory.map_or(base.inbox_bytes_max, |it| it.0),
        spill_messages_max: limits.session_stored_messages.unwrap_or(base.spill_messages_max),
        spill_bytes_max: limits.session_stored.map_or(base.spill_bytes_max, |it| it.0),
        inbox_elastic: Elastic {
            messages: mqtt.max_mqueue_len.is_none(),
            bytes: limits.session_memory.is_none(),
        },
        spill_elastic: Elastic {
            messages: limits.session_stored_messages.is_none(),
            bytes: limits.session_stored.is_none(),
        },
        overflow: match limits.session_overflow {
            SessionOverflow::DropNewest => Overflow::DropNewest,
            SessionOverflow::DropOldest => Overflow::DropOldest,
        },
        store_offline_qos0: mqtt.mqueue_store_qos0,
        retained_message_bytes_max: u32::try_from(unless_zero(retainer.max_payload_size.0))
            .unwrap_or(u32::MAX),
        will_bytes_max: u32::try_from(limits.will.0).unwrap_or(u32::MAX),
        session_expiry_max_s: Some(lifetime_s(limits.session_expiry)),
        message_expiry_max_s: limits.message_expiry.time.finite().map(seconds),
        written: spanmq_session::WrittenLifetimes {
            session_s: written_s(limits.session_expiry),
            implied_session_s: written_s(mqtt.session_expiry_interval),
            message_s: written_s(limits.message_expiry),
        },
        output_bytes_max: limits.output_buffer.0,
        ..base
    }
}

/// Treats a limit of 0 as unlimited, as EMQX does.
fn unless_zero(limit: u64) -> u64 {
    if limit == 0 { u64::MAX } else { limit }
}

/// Allowance for the topic and properties of a retained message, in addition to its payload.
const RETAINED_OVERHEAD_BYTES: u64 = 128 << 10;

/// Returns the limits that the replicated state enforces, with the configured values applied.
/// Limits that have no configuration key are copied from `now`, the limits currently in force.
pub(crate) fn replicated_limits(
    config: &Config,
    now: spanmq_state::command::Limits,
) -> spanmq_state::command::Limits {
    let (retainer, links) = (&config.retainer, &config.links);
    spanmq_state::command::Limits {
        remote_routes_max: u64::from(links.routes_max),
        remote_actors_max: links.actors_max.min(256),
        retained_count_max: unless_zero(retainer.backend.max_retained_messages),
        retained_bytes_max: retainer.backend.max_retained_bytes.0,
        retained_message_max: unless_zero(retainer.max_payload_size.0)
            .saturating_add(RETAINED_OVERHEAD_BYTES),
        ..now
    }
}

pub(crate) fn linking(
    config: &Config,
    node_id: u64,
    signature: std::sync::Arc<str>,
    space: spanmq_segment::DiskSpace,
) -> LinkingConfig {
    let links = &config.links;
    LinkingConfig {
        cluster: config.cluster.name.as_str().into(),
        node: config.node.name.as_str().into(),
        data_dir: config.node.data_dir.clone(),
        resync_interval: (!links.resync_interval.is_zero()).then_some(links.resync_interval),
        fsync: config.durability == ConfigDurability::LocalFsync,
        memory_bytes: crate::watch::memory_limit(config),
        space,
        node_id,
        signature,
        packet_bytes_max: usize::try_from(config.mqtt.max_packet_size.0).unwrap_or(usize::MAX),
        site_absent_after: links.site_absent_after,
        lost_after: config.cluster.lost_after,
        expiry: ExpirySettings {
            ttl: links.actor_ttl,
            route_hold: links.route_hold.finite().unwrap_or(Duration::MAX),
            gc_interval: links.gc_interval,
        },
    }
}

pub(crate) fn api(
    config: &Config,
    certificate: Option<Arc<ServerCertificate>>,
) -> anyhow::Result<ApiConfig> {
    let dashboard = &config.dashboard;
    let http = &dashboard.listeners.http;
    let defaults = ApiConfig::new(http.bind.0);
    // A parsed value and its copies take up to a quarter of this KiB.
    let values = usize::try_from(crate::watch::memory_limit(config) >> 10).unwrap_or(usize::MAX);
    Ok(ApiConfig {
        body_values_max: values.max(defaults.body_values_max),
        bind: http.enable.then_some(http.bind.0),
        token_lifetime: dashboard.token_expired_time,
        body_bytes_max: usize::try_from(dashboard.max_body_size.0).unwrap_or(usize::MAX),
        links_from_file: config.cluster.links_source == LinksSource::File,
        own_secrets: spanmq_config::own_secrets(config),
        https: https::config(config, certificate)?,
        oidc: dashboard.oidc.as_ref().map(oidc::config).transpose()?,
        ..defaults
    })
}

#[cfg(test)]
mod tests;
