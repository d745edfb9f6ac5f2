//! Warnings about settings that are valid but probably unintended (C-5, C-11, docs/linking.md, K1).

use super::{DurationOrInfinity, LinkConfig, Scheme, TcpOpts, Verify, crossing_rules};
use serde::Serialize;

/// One warning, for the log and for the `warnings` array of an API response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ConfigWarning {
    /// Stable, machine-readable identifier of the warning.
    pub code: &'static str,
    pub message: String,
}

/// All warnings about one link.
pub fn warnings(link: &LinkConfig) -> Vec<ConfigWarning> {
    let mut found = Vec::new();
    let mut warn = |code, message: String| found.push(ConfigWarning { code, message });
    let probe = &link.resource_opts.health_check_interval;
    if let DurationOrInfinity::Finite(ttl) = &link.buffer.max_age
        && ttl.as_ms() <= probe.as_ms()
    {
        warn(
            "request_ttl_too_short",
            format!(
                "request_ttl ({}) is not longer than health_check_interval ({}): an outage expires the whole buffer before the first retry.",
                ttl.as_text(),
                probe.as_text()
            ),
        );
    }
    if link.ssl.enable && link.ssl.verify == Verify::None {
        warn(
            "tls_verify_none",
            "ssl.verify = verify_none: anyone on the network path can read and change what this link carries. Set verify_peer and cacertfile.".to_owned(),
        );
    }
    if link.server.scheme() == Some(Scheme::Mqtts) && !link.ssl.enable {
        warn(
            "mqtts_requires_ssl_enable",
            "server begins with mqtts://, but ssl.enable is false: the connection is not encrypted.".to_owned(),
        );
    }
    let ignored: Vec<&str> = link.ssl.ignored.keys().map(String::as_str).collect();
    if link.ssl.enable && !ignored.is_empty() {
        warn(
            "ssl_fields_ignored",
            format!("These ssl fields have no effect here: {}.", ignored.join(", ")),
        );
    }
    let ignored = link.tcp_opts.as_ref().map(TcpOpts::ignored).unwrap_or_default();
    if !ignored.is_empty() {
        warn(
            "tcp_opts_ignored",
            format!("These tcp_opts have no effect here: {}.", ignored.join(", ")),
        );
    }
    found.extend(password_in_clear_text(link));
    found.extend(ignored_topic(link));
    found.extend(comma_in_topic(link));
    found.extend(overlapping_topics(link));
    found.extend(wildcards_at_aws(link));
    found.extend(unmatched_class(link));
    found.extend(latest_and_live_first(link));
    found.extend(on_demand_without_hub(link));
    found
}

fn password_in_clear_text(link: &LinkConfig) -> Option<ConfigWarning> {
    let sign = link.sign_of_tls().filter(|_| !link.ssl.enable && link.password.is_some())?;
    let remedy =
        if link.is_http() { "Begin the URL with https://" } else { "Set ssl.enable = true" };
    let message = format!(
        "The link has {sign} but no TLS, so it sends its password in clear text. {remedy}."
    );
    Some(ConfigWarning { code: "password_in_clear_text", message })
}

fn ignored_topic(link: &LinkConfig) -> Option<ConfigWarning> {
    let filter = link.ignored_topics.first()?;
    let advice = crossing_rules::advice(link, filter);
    let message = format!("Nothing arrives for {filter} in the topics setting. {advice}");
    Some(ConfigWarning { code: "reserved_topic", message })
}

/// Warns of a class that never matches, because earlier classes cover all its topics or because
/// none of its topics is in `send`.
fn unmatched_class(link: &LinkConfig) -> Option<ConfigWarning> {
    let classes: Vec<_> = link.buffer.classes.iter().collect();
    let message = classes.iter().enumerate().find_map(|(at, class)| {
        let (name, earlier) = (&class.name, || classes[..at].iter().flat_map(|it| it.topics.iter()));
        if class.topics.iter().all(|own| earlier().any(|wide| spanmq_topic::is_subset(own, wide))) {
            return Some(format!("Earlier classes already match all topics of class {name}. The first matching class is used, so move it up in the list."));
        }
        let send = link.send_filters()?;
        class.topics.iter().all(|own| send.intersections(own).is_empty()).then(|| {
            format!("No topic of class {name} matches the send filters. Write its filters like the send filters, without a prefix.")
        })
    })?;
    Some(ConfigWarning { code: "class_never_matches", message })
}

fn latest_and_live_first(link: &LinkConfig) -> Option<ConfigWarning> {
    let class = link.buffer.classes.iter().find(|class| class.latest && class.live_first)?;
    let message = format!(
        "live_first has no effect on class {}: with latest, every buffered message is already the newest of its topic.",
        class.name
    );
    Some(ConfigWarning { code: "live_first_ignored", message })
}

fn on_demand_without_hub(link: &LinkConfig) -> Option<ConfigWarning> {
    (link.sends_on_demand() && crate::topics::site_of(&link.clientid).is_none()).then(|| ConfigWarning {
        code: "on_demand_ignored",
        message: "mqtt.on_demand works only for a site that a hub has invited. This link sends all messages that match its send filters.".to_owned(),
    })
}

/// Warns of a comma in a topic filter. It is valid, but usually means that a list was written as a
/// single string.
fn comma_in_topic(link: &LinkConfig) -> Option<ConfigWarning> {
    let filter = link.topics.iter().find(|it| it.contains(','))?;
    let apart =
        Vec::from_iter(filter.split(',').map(|part| format!("{:?}", part.trim()))).join(", ");
    let message = format!(
        "{:?} in the topics setting is one filter with a comma in it. For several filters, write [{apart}].",
        filter.as_str()
    );
    Some(ConfigWarning { code: "topic_has_comma", message })
}

/// Warns of overlapping filters: a broker may send one copy of a message for each matching
/// subscription (MQTT 5.0 §3.3.4).
fn overlapping_topics(link: &LinkConfig) -> Option<ConfigWarning> {
    let most = link.mqtt.as_ref()?.max_subscriptions as usize;
    let wide: Vec<_> = link.topics.iter().filter(|it| it.has_wildcard()).take(most).collect();
    let mut pairs =
        wide.iter().enumerate().flat_map(|(at, a)| wide[..at].iter().map(move |b| (b, a)));
    let (a, b) = pairs.find(|(a, b)| spanmq_topic::intersect(a, b).is_some())?;
    let message = format!(
        "{a} and {b} in the topics setting overlap: a message that matches both may arrive twice. Replace them with one filter."
    );
    Some(ConfigWarning { code: "topics_overlap", message })
}

/// Warns if a link syncs retained messages from AWS IoT Core with a wildcard filter, for which AWS
/// documents that it sends no retained messages.
fn wildcards_at_aws(link: &LinkConfig) -> Option<ConfigWarning> {
    let is_aws = |host: &str| host.contains(".iot.") && host.contains(".amazonaws.com");
    let applies =
        link.syncs_retained() && link.server.addresses().iter().any(|it| is_aws(&it.host));
    let filter = link.topics.iter().find(|it| applies && it.has_wildcard())?;
    let message = format!(
        "AWS IoT Core sends no retained messages for {filter}, which has a wildcard. List the retained topics in topics by name."
    );
    Some(ConfigWarning { code: "retained_wildcards_ignored", message })
}
