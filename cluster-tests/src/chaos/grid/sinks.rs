//! The HTTP receiver and the mock Kafka cluster of a run, and the links from cluster `a` to them.

use std::sync::{Mutex, PoisonError};

use anyhow::Context as _;
use serde_json::{Value, json};

use super::link::CREATE_LIMIT;
use crate::chaos::plan::{Feature, Plan, SMALL_BUFFER_BYTES};
use crate::harness::kafka::Kafka;
use crate::harness::receiver::Receiver;
use crate::harness::{Rest, within};

#[derive(Default)]
pub(in crate::chaos) struct Sinks {
    pub(in crate::chaos) http: Option<Receiver>,
    kafka: Mutex<Option<Kafka>>,
}

impl Sinks {
    pub(super) fn start(plan: &Plan, rest: &Rest) -> anyhow::Result<Self> {
        let (mut sinks, mut links) = (Self::default(), Vec::new());
        if plan.has(Feature::Http) {
            let server = format!("http://{}", sinks.http.insert(Receiver::start()?).address);
            let http = json!({"batch_size": if plan.has(Feature::HttpBatches) { 100 } else { 1 }});
            links.push(json!({"name": "http", "server": server, "send": ["sink/#"], "http": http}));
        }
        if plan.has(Feature::Kafka) {
            let mut kafka = Kafka::start(&[])?.context("this needs kcat and confluent-kafka")?;
            kafka.command("topic out 6")?;
            // The mock keeps only 5 MB of each partition, so it gets no large messages.
            links.push(json!({
                "name": "kafka", "server": kafka.servers, "send": ["sink/small/#"],
                "kafka": {"topic": "out", "timeout": "3s"},
            }));
            sinks.kafka = Some(kafka).into();
        }
        for mut link in links {
            link["protocol"] = link["name"].clone();
            if plan.has(Feature::SmallBuffer) {
                link["buffer"] = json!({"disk_max_bytes": format!("{SMALL_BUFFER_BYTES}B")});
            }
            // The checkers allow no loss on a small disk, so a buffer that it limits must refuse.
            if plan.has(Feature::SmallDisk) {
                link["buffer"]["overflow"] = "reject_qos1".into();
            }
            within(CREATE_LIMIT, || rest.post("/cluster/links", &link)?.expect(201))?;
        }
        Ok(sinks)
    }

    /// Sends a command to the mock Kafka cluster, if the run has one.
    pub(in crate::chaos) fn tell_kafka(&self, command: &str) -> anyhow::Result<()> {
        let mut kafka = self.kafka.lock().unwrap_or_else(PoisonError::into_inner);
        kafka.as_mut().map_or(Ok(()), |kafka| kafka.command(command))
    }

    pub(in crate::chaos) fn kafka_records(&self) -> anyhow::Result<Vec<Value>> {
        let kafka = self.kafka.lock().unwrap_or_else(PoisonError::into_inner);
        kafka.as_ref().map_or(Ok(Vec::new()), |kafka| kafka.records("out"))
    }
}
