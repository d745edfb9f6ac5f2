//! Publishes the state of this node's links under `$SYS` (O-2).
//! `$SYS/brokers/NODE/links/LINK/status` is published when it changes, and together with
//! `…/metrics` at every `$SYS` interval.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use spanmq_api::link_values;
use spanmq_api::ports::Node;
use spanmq_mqtt::{BrokerHandle, SysTopic};
use spanmq_supervisor::Supervisor;

/// Interval between checks for changes in link status.
const PERIOD: Duration = Duration::from_secs(1);

const STATUS: SysTopic = SysTopic {
    name: "links/LINK/status",
    payload: "The link's state on this node, as JSON: its entry of `node_status` in \
              `GET /api/v5/cluster/links`. Also published within a second of a change.",
};
const METRICS: SysTopic = SysTopic {
    name: "links/LINK/metrics",
    payload: "The link's metrics on this node, as JSON: the `metrics` of its entry of \
              `node_metrics` in `GET /api/v5/cluster/links/link/LINK/metrics`.",
};

/// Starts the task that publishes the links' `$SYS` topics until the runtime shuts down.
pub(crate) fn publish(node: Arc<dyn Node>, broker: BrokerHandle, supervisor: &Supervisor) {
    let interval = broker.sys_interval();
    if interval.is_zero() {
        return;
    }
    supervisor.spawn("topics of links", move || run(node.clone(), broker.clone(), interval));
}

async fn run(node: Arc<dyn Node>, broker: BrokerHandle, interval: Duration) {
    let mut ticks = tokio::time::interval(PERIOD.min(interval));
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut published = BTreeMap::new();
    let mut whole_at: Option<Instant> = None;
    loop {
        ticks.tick().await;
        let whole = whole_at.is_none_or(|at| at.elapsed() >= interval);
        if whole {
            whole_at = Some(Instant::now());
        }
        let values = changes(&mut published, link_values(&*node, whole), whole);
        if !values.is_empty() {
            broker.publish_sys(values);
        }
    }
}

/// Returns the topics, relative to `$SYS/brokers/NODE/`, and payloads to publish. `published` holds
/// the last published status of each link.
fn changes(
    published: &mut BTreeMap<String, String>,
    links: Vec<spanmq_api::LinkValues>,
    whole: bool,
) -> Vec<(String, String)> {
    let topic = |link: &str, topic: SysTopic| topic.name.replace("LINK", link);
    let mut values = Vec::new();
    let mut present = BTreeMap::new();
    for link in links {
        if whole || published.get(&link.link) != Some(&link.status) {
            values.push((topic(&link.link, STATUS), link.status.clone()));
        }
        values.extend(link.metrics.map(|metrics| (topic(&link.link, METRICS), metrics)));
        present.insert(link.link, link.status);
    }
    for gone in published.keys().filter(|link| !present.contains_key(*link)) {
        values.push((topic(gone, STATUS), String::new()));
        values.push((topic(gone, METRICS), String::new()));
    }
    *published = present;
    values
}

#[cfg(test)]
mod tests {
    use super::*;

    fn link(status: &str, metrics: bool) -> spanmq_api::LinkValues {
        spanmq_api::LinkValues {
            link: "eu".into(),
            status: status.into(),
            metrics: metrics.then(|| "{}".into()),
        }
    }

    #[test]
    fn link_status_is_published_on_change_and_cleared_on_deletion() {
        let mut published = BTreeMap::new();
        let mut step = |links: Vec<spanmq_api::LinkValues>, whole| {
            let values = changes(&mut published, links, whole).into_iter();
            values.map(|(topic, value)| format!("{topic}={value}")).collect::<Vec<_>>()
        };
        let whole = ["links/eu/status=up", "links/eu/metrics={}"];
        assert_eq!(step(vec![link("up", true)], true), whole);
        assert!(step(vec![link("up", false)], false).is_empty());
        assert_eq!(step(vec![link("down", false)], false), ["links/eu/status=down"]);
        assert_eq!(step(vec![link("up", true)], true), whole);
        assert_eq!(step(vec![], false), ["links/eu/status=", "links/eu/metrics="]);
        assert!(step(vec![], true).is_empty());
    }
}

/// Checks that `docs/sys-topics.md` lists the published topics. `UPDATE=1` regenerates it.
#[cfg(test)]
mod reference {
    use std::fmt::Write as _;
    use std::path::Path;

    use super::*;

    const HEAD: &str = "\
# `$SYS` topics

Each node publishes its statistics and the state of its links below `$SYS/brokers/NODE/`. This page is generated from the program's table of topics; do not edit it.

| topic below `$SYS/brokers/NODE/` | payload |
|---|---|
";

    const TAIL: &str = r#"| `clients/CLIENTID/connected`, `clients/CLIENTID/disconnected` | A [client event](client-events.md), as JSON. |

Statistics and link topics are published at QoS 0, every `sys_topics.sys_msg_interval` (one minute by default). `0s` turns off all of these topics, including client events. A new subscription receives the latest values as retained messages. When a link is deleted, its two topics get an empty message.

**A subscriber receives the statistics and link topics of one node only**: the node to which it is connected. If another node holds its session, they arrive up to half a second later, and only the latest value of that time. Client events come from all nodes. To monitor a whole cluster, use the [metrics](metrics.md). Nothing below `$SYS/brokers/` reaches a linked cluster.

## Access
A subscriber needs an [access rule](security.md#access-rules) that names `$SYS`. A rule for `#` is not enough, and a subscription to `#` does not match these topics. With `--dev` and no rules, clients on loopback may subscribe. Clients with a mountpoint cannot.

```erlang
{allow, {username, "monitor"}, subscribe, ["$SYS/brokers/#"]}.
```

`$SYS/brokers/+/clients/#` matches the two client counters as well as the events. For events alone, use `$SYS/brokers/+/clients/+/+`.

Clients cannot publish to `$SYS`, with one exception: a rule can let a mosquitto bridge report its state at `$SYS/broker/connection/NAME/state`.
"#;

    #[test]
    fn documentation_of_sys_topics_matches_the_published_topics() {
        let mut wanted = HEAD.to_owned();
        for topic in SysTopic::statistics().chain([STATUS, METRICS]) {
            writeln!(wanted, "| `{}` | {} |", topic.name, topic.payload).unwrap();
        }
        wanted += TAIL;
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/sys-topics.md");
        if std::env::var_os("UPDATE").is_some() {
            std::fs::write(&file, &wanted).unwrap();
        }
        assert!(
            std::fs::read_to_string(&file).unwrap_or_default() == wanted,
            "docs/sys-topics.md is out of date: run `UPDATE=1 cargo test -p spanmq --lib reference`"
        );
    }
}
