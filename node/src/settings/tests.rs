//! Checks that each setting reaches its component. The component's own tests cover the effect.

use spanmq_config::{Inputs, load};
use spanmq_mqtt::config::{ListenerConfig, TlsVersion, Transport, UsernameSource};

use super::*;

const TEXT: &str = r#"
node { name = "n1@127.0.0.1", workers = 3 }
sys_topics.sys_msg_interval = 19s
mqtt {
  max_qos_allowed = 1, retain_available = false, wildcard_subscription = false
  shared_subscription = false, max_clientid_len = 100, keepalive_multiplier = 2.5
  session_expiry_interval = 3h, ignore_loop_deliver = true, message_expiry_interval = 10m
  response_information = "r/", max_awaiting_rel = 7, await_rel_timeout = 9s
  peer_cert_as_username = dn, idle_timeout = 6s, refuse_control_characters = false
}
retainer { enable = false, msg_expiry_interval = 8s, stop_publish_clear_msg = true }
limits { accept_rate = 11, session_overflow = drop_oldest }
session.orphan = refuse
links { gc_interval = 12s, actor_ttl = 13s, route_hold = 14s }
cluster.links_source = file
dashboard { max_body_size = 15KB, listeners.http.enable = false, token_expired_time = 16m }
listeners {
  tcp.t { bind = "127.0.0.1:0", proxy_protocol = true, proxy_protocol_timeout = 2s
          tcp_options { backlog = 17, nodelay = false } }
  ws.w { bind = "127.0.0.1:0"
         websocket { mqtt_path = "/w", max_frame_size = 18KB, fail_if_no_subprotocol = false
                     allowed_origins = ["https://a"] } }
  ssl.s { bind = "127.0.0.1:0"
          ssl_options { certfile = c, keyfile = k, cacertfile = a, verify = verify_peer
                        versions = ["tlsv1.2"], handshake_timeout = 4s } }
}
"#;

#[test]
fn only_queue_limits_that_are_not_written_are_elastic() {
    let inputs = Inputs { file: Some("f.conf".into()), ..Inputs::default() };
    let text = "mqtt.max_mqueue_len = 1000, limits.session_stored_bytes = 64MB";
    let limits = sessions(&load(&inputs, |_| Ok(text.to_owned())).unwrap().config);
    assert_eq!(limits.inbox_elastic, Elastic { messages: false, bytes: true });
    assert_eq!(limits.spill_elastic, Elastic { messages: true, bytes: false });
}

#[test]
fn zero_limits_mean_unlimited_as_in_emqx() {
    let text = "mqtt { max_mqueue_len = 0, max_subscriptions = 0 }\n\
                retainer { max_payload_size = 0, backend.max_retained_messages = 0 }";
    let inputs = Inputs { file: Some("f.conf".into()), ..Inputs::default() };
    let config = load(&inputs, |_| Ok(text.to_owned())).unwrap().config;
    let limits = sessions(&config);
    assert_eq!(limits.inbox_messages_max, u32::MAX);
    assert_eq!(limits.filters_per_session_max, u32::MAX);
    assert_eq!(limits.retained_message_bytes_max, u32::MAX);
    let replicated = replicated_limits(&config, spanmq_state::command::Limits::default());
    assert_eq!(replicated.retained_count_max, u64::MAX);
    assert_eq!(replicated.retained_message_max, u64::MAX);
}

fn config() -> Config {
    let inputs = Inputs { file: Some("f.conf".into()), ..Inputs::default() };
    load(&inputs, |_| Ok(TEXT.to_owned())).unwrap().config
}

#[test]
fn mqtt_limit_and_session_settings_reach_the_broker() {
    let broker = broker(&config()).unwrap();
    let expected = ClientRules {
        qos_max: QoS::AtLeastOnce,
        retain: false,
        wildcards: false,
        shared: false,
        client_id_bytes_max: 100,
        charset: Charset::Standard,
        keep_alive_factor: 2.5,
        session_expiry_v3_s: 3 * 3_600,
        echo_v3: false,
        message_expiry_s: Some(600),
        response_information: Some("r/".into()),
        retainer: RetainerRules { keeps: false, expiry_s: Some(8), hides_clearing: true },
    };
    assert_eq!(broker.rules, expected);
    assert_eq!(broker.connections.accept_per_second, 11);
    assert_eq!((broker.workers, broker.sys_interval), (3, Duration::from_secs(19)));
    assert_eq!(broker.limits.overflow, Overflow::DropOldest);
    assert_eq!(broker.limits.awaiting_release_max, 7);
    let written = broker.limits.written;
    assert_eq!((written.implied_session_s, written.session_s), (Some(3 * 3_600), None));
    assert_eq!(broker.limits.awaiting_release_time, Duration::from_secs(9));
}

#[test]
fn defaults_have_no_accept_limit_and_no_proxy_protocol() {
    let inputs = Inputs { file: Some("f.conf".into()), ..Inputs::default() };
    let config = load(&inputs, |_| Ok("node.name = \"n1@127.0.0.1\"".into())).unwrap().config;
    let broker = broker(&config).unwrap();
    assert_eq!(broker.rules, ClientRules::default());
    assert_eq!(broker.connections.accept_per_second, 0);
    assert!(broker.workers > 0);
    assert_eq!(broker.listeners[0].proxy_timeout, None);
}

#[test]
fn tcp_websocket_and_tls_options_reach_the_listeners() {
    let broker = broker(&config()).unwrap();
    let listener = |name: &str| -> &ListenerConfig {
        broker.listeners.iter().find(|listener| &*listener.name == name).unwrap()
    };
    let tcp = listener("tcp:t");
    assert_eq!((tcp.backlog, tcp.nodelay), (17, false));
    assert_eq!(tcp.proxy_timeout, Some(Duration::from_secs(2)));
    assert_eq!(tcp.connect_timeout, Duration::from_secs(6));
    assert_eq!(tcp.username_from, UsernameSource::Connect, "no certificates");
    let Transport::Ws(ws) = &listener("ws:w").transport else { panic!() };
    assert_eq!((ws.path.as_str(), ws.needs_subprotocol), ("/w", false));
    assert_eq!(
        (ws.frame_bytes_max, &*ws.allowed_origins),
        (Some(18 << 10), &["https://a".into()][..])
    );
    let ssl = listener("ssl:s");
    let Transport::Tls(tls) = &ssl.transport else { panic!() };
    assert_eq!(tls.versions, [TlsVersion::V1_2]);
    assert_eq!(tls.handshake_timeout, Duration::from_secs(4));
    assert_eq!(ssl.username_from, UsernameSource::CertificateDn);
}

#[test]
fn link_settings_reach_the_link_component_and_dashboard_settings_reach_the_api() {
    let config = config();
    let expiry = linking(&config, 1, "".into(), Default::default()).expiry;
    assert_eq!(expiry.gc_interval, Duration::from_secs(12));
    assert_eq!(expiry.ttl, Duration::from_secs(13));
    assert_eq!(expiry.route_hold, Duration::from_secs(14));
    let api = api(&config, None).unwrap();
    assert_eq!((api.bind, api.body_bytes_max), (None, 15 << 10));
    assert!(api.links_from_file);
    assert_eq!(api.token_lifetime, Duration::from_secs(16 * 60));
}
