//! Single-broker workloads that resemble production traffic. They never train the profile of the
//! packaged binary, so they show its speed on traffic that it was not tuned for.

use std::time::Duration;

use anyhow::Context;

use crate::broker::{Broker, Listener, Recipe};
use crate::payload::Content;
use crate::rules::Rule;
use crate::scenario::Shape;
use crate::wire::Version;
use crate::workload::{self, Outcome, Topics, client_id};

/// The name that selects all of [`WORKLOADS`].
pub(crate) const GROUP: &str = "realistic";

/// Workload names and descriptions, as shown by `bench list` and in the report.
pub(crate) const WORKLOADS: &[(&str, &str)] = &[
    ("r0", "50 pairs, QoS 0, one topic of five levels each, up to 100 undelivered, 20 a write"),
    ("r0mix", "r0, but each publisher cycles through 1,000 topics, to a `#` subscriber"),
    ("r1", "r0 at QoS 1"),
    ("r1hash", "r1 to `#` subscribers"),
    ("r1mix", "r0mix at QoS 1"),
    ("rdevices", "5,000 devices at 2 messages/s each, QoS 1, to a shared group of 10"),
    ("rfanin", "1,000 publishers, up to 10 undelivered each, QoS 1, to a shared group of 10"),
    ("rbig", "10 pairs, 64 KiB, QoS 1, one topic of five levels each"),
    (
        "rgateway",
        "5,000 topics of six levels, JSON, QoS 1, 50 access rules, always MQTT 5 with properties",
    ),
    ("rkeep", "r1mix to persistent sessions"),
    ("rfleet", "1,500 persistent pairs, QoS 1, 5,000 messages/s, one message a write"),
    ("rplus", "r1 to subscribers with filters like `+/+/+/ID/state`"),
    ("rws", "r1mix over WebSocket"),
];

/// The number of sites in `rgateway`. Each has two gateways, one subscriber and two access rules.
const SITES: usize = 25;
const QUANTITIES: [&str; 5] = ["temperature", "rpm", "pressure", "vibration", "state"];

/// Each subscriber names the only topic of its publisher.
const EXACT: Topics = Topics { topic: device_topic, filter: device_topic };
/// Each subscriber has a `#` filter for the subtopics of its publisher.
const BELOW: Topics =
    Topics { topic: |i| format!("fleet/{i}"), filter: |i| format!("fleet/{i}/#") };
/// Each filter begins with wildcards, so that no topic prefix tells the filters apart.
const BY_DEVICE: Topics = Topics {
    topic: |i| format!("fleet/region-{}/line-{}/{i}/state", i % 3, i % 7),
    filter: |i| format!("+/+/+/{i}/state"),
};
const SHARED: Topics =
    Topics { topic: device_topic, filter: |_| "$share/ingest/fleet/#".to_owned() };
const BY_SITE: Topics = Topics {
    topic: |i| format!("plant/site-{}/{}", i % SITES, client_id(i)),
    filter: |site| format!("plant/site-{site}/#"),
};

fn device_topic(publisher: usize) -> String {
    format!("fleet/{publisher}/line-0/sensor-0/temperature")
}

/// `count` distinct subtopics of three levels.
fn sensors(count: usize) -> Vec<String> {
    let subtopic = |number: usize| {
        let (sensor, quantity) = (number / QUANTITIES.len(), QUANTITIES[number % QUANTITIES.len()]);
        format!("line-{}/sensor-{}/{quantity}", sensor / 10, sensor % 10)
    };
    (0..count).map(subtopic).collect()
}

fn site_rules(site: usize) -> [Rule; 2] {
    [Rule::Publish(format!("plant/site-{site}/%c/#")), Rule::Subscribe((BY_SITE.filter)(site))]
}

/// The traffic of one workload, and the broker configuration that it needs.
pub(crate) struct Plan {
    shape: Shape,
    topics: Topics,
    listener: Listener,
    rules: Vec<Rule>,
}

pub(crate) fn contains(workload: &str) -> bool {
    WORKLOADS.iter().any(|(name, _)| *name == workload)
}

/// The workloads that `names` selects, singly or as [`GROUP`].
///
/// # Errors
/// A name is not that of a realistic workload.
pub(crate) fn select(names: &[String]) -> anyhow::Result<impl Iterator<Item = &'static str>> {
    if let Some(other) = names.iter().find(|name| *name != GROUP && !contains(name)) {
        anyhow::bail!("{other:?} is not a realistic workload; run it separately");
    }
    let is_named = |workload: &&str| names.iter().any(|name| name == workload || name == GROUP);
    Ok(WORKLOADS.iter().map(|it| it.0).filter(is_named))
}

/// The plan of one of [`WORKLOADS`], or `None` for any other name.
pub(crate) fn plan(workload: &str) -> Option<Plan> {
    let tcp = |shape, topics| Plan { shape, topics, listener: Listener::Tcp, rules: Vec::new() };
    let pairs = |qos| Shape::pairs(50, qos, 64, 100, 20);
    let cycling = |qos, count| Shape { subtopics: sensors(count), ..pairs(qos) };
    let group = |publishers| Shape { subscribers: 10, ..Shape::pairs(publishers, 1, 64, 10, 1) };
    Some(match workload {
        "r0" => tcp(pairs(0), EXACT),
        "r0mix" => tcp(cycling(0, 1_000), BELOW),
        "r1" => tcp(pairs(1), EXACT),
        "r1hash" => tcp(cycling(1, 1), BELOW),
        "r1mix" => tcp(cycling(1, 1_000), BELOW),
        "rdevices" => tcp(Shape { rate: Some(10_000.0), ..group(5_000) }, SHARED),
        "rfanin" => tcp(group(1_000), SHARED),
        "rbig" => tcp(Shape::pairs(10, 1, 64 * 1024, 20, 4), EXACT),
        "rgateway" => {
            let (content, payload_bytes) = (Content::Json, 1_000);
            let shape = Shape { subscribers: SITES, content, payload_bytes, ..cycling(1, 100) };
            Plan { rules: (0..SITES).flat_map(site_rules).collect(), ..tcp(shape, BY_SITE) }
        }
        "rkeep" => tcp(Shape { keep: true, ..cycling(1, 1_000) }, BELOW),
        "rfleet" => {
            let shape = Shape { rate: Some(5_000.0), ..Shape::pairs(1_500, 1, 64, 1, 1) };
            tcp(Shape { keep: true, keep_publishers: true, ..shape }, EXACT)
        }
        "rplus" => tcp(pairs(1), BY_DEVICE),
        "rws" => Plan { listener: Listener::WebSocket, ..tcp(cycling(1, 1_000), BELOW) },
        _ => return None,
    })
}

impl Plan {
    /// Why the broker of `recipe` cannot run this workload, if it cannot.
    pub(crate) fn skip_reason(&self, recipe: &Recipe) -> Option<&'static str> {
        if self.listener == Listener::WebSocket && recipe.websocket.is_none() {
            Some("--other cannot configure a WebSocket listener")
        } else if !self.rules.is_empty() && recipe.rules.is_none() {
            Some("--other cannot configure access rules")
        } else {
            None
        }
    }

    /// Runs the workload once against a fresh broker. Messages with properties always use MQTT 5.
    pub(crate) fn run(
        &self,
        name: &str,
        recipe: &Recipe,
        version: Version,
        length: Duration,
    ) -> anyhow::Result<Outcome> {
        let version =
            if self.shape.content.properties().is_empty() { version } else { Version::V5 };
        let broker = Broker::start_for(recipe, self.listener, &self.rules)?;
        let traffic = (self.shape.clone(), self.topics);
        workload::messages(&broker, &recipe.name, name, traffic, version, length)
            .with_context(|| format!("{name} against {}", recipe.name))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_workload_has_a_plan_and_a_unique_name() {
        for (name, _) in WORKLOADS {
            assert!(plan(name).is_some(), "{name}");
            assert_eq!(crate::workloads().filter(|it| it.0 == *name).count(), 1, "{name}");
        }
    }

    #[test]
    fn topics_and_rules_match_the_descriptions() {
        for (name, count, levels, rules) in [("r1mix", 50_000, 5, 0), ("rgateway", 5_000, 6, 50)] {
            let plan = plan(name).expect("a realistic workload");
            let mut topics = BTreeSet::new();
            for topic in (0..plan.shape.publishers).map(plan.topics.topic) {
                topics.extend(plan.shape.subtopics.iter().map(|rest| format!("{topic}/{rest}")));
            }
            assert_eq!((topics.len(), plan.rules.len()), (count, rules), "{name}");
            assert!(topics.iter().all(|topic| topic.split('/').count() == levels), "{name}");
        }
    }

    #[test]
    fn only_other_brokers_skip_rules_and_websocket() {
        let skipped = |recipe: Recipe| -> Vec<&str> {
            let names = WORKLOADS.iter().map(|it| it.0);
            names
                .filter(|name| {
                    plan(name).expect("a realistic workload").skip_reason(&recipe).is_some()
                })
                .collect()
        };
        assert_eq!(skipped(Recipe::other("other", "broker {port}")), ["rgateway", "rws"]);
        for recipe in [Recipe::spanmq("spanmq"), Recipe::flashmq("flashmq"), Recipe::mosquitto()] {
            assert!(skipped(recipe).is_empty());
        }
    }
}
