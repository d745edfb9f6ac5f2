//! A subscriber of the demo: a service that receives one truck's positions, or a monitor that
//! receives the status of all trucks.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rumqttc::v5::mqttbytes::QoS;
use rumqttc::v5::mqttbytes::v5::{Filter, Packet, PubAck, Publish, Subscribe, SubscribeReasonCode};
use spanmq_cli::{Failure, MqttConnection};

use super::shared::{
    ONLINE, POLL_PERIOD, RECONNECT_DELAY, SESSION_EXPIRY, STATUS_TOPIC, Shared, micros,
};
use crate::fleet::ReportKind;

pub(super) struct Subscriber {
    id: String,
    filter: String,
    cluster: usize,
    first_node: usize,
    /// Whether the broker has granted the subscription.
    subscribed: AtomicBool,
}

impl Subscriber {
    pub(super) fn service(truck: u8) -> Self {
        let (id, filter) = (format!("service-{truck}"), format!("fleet/truck-{truck}/#"));
        Self { id, filter, cluster: 1, first_node: truck.into(), subscribed: false.into() }
    }

    pub(super) fn monitor(cluster: usize) -> Self {
        let (id, filter) = ("monitor".to_owned(), "status/+".to_owned());
        Self { id, filter, cluster, first_node: 0, subscribed: false.into() }
    }

    pub(super) fn is_subscribed(&self) -> bool {
        self.subscribed.load(Ordering::Relaxed)
    }

    pub(super) fn serve(&self, shared: &Shared) {
        for attempt in self.first_node.. {
            if !shared.is_running() {
                return;
            }
            let port = shared.port(self.cluster, attempt);
            let connection = MqttConnection::resume(port, &self.id, SESSION_EXPIRY, None, None);
            if connection.and_then(|c| self.listen(shared, c)).is_err() || !self.is_subscribed() {
                std::thread::sleep(RECONNECT_DELAY);
            }
        }
    }

    fn listen(&self, shared: &Shared, mut connection: MqttConnection) -> Result<(), Failure> {
        self.subscribed.fetch_and(connection.session_present, Ordering::Relaxed);
        if !self.is_subscribed() {
            let filter = Filter::new(&self.filter, QoS::AtLeastOnce);
            let mut subscribe = Subscribe::new_many([filter], None);
            subscribe.pkid = 1;
            connection.send(&Packet::Subscribe(subscribe))?;
        }
        while shared.is_running() {
            match connection.receive(Some(Instant::now() + POLL_PERIOD))? {
                Some(Packet::SubAck(ack)) => {
                    let is_granted =
                        matches!(ack.return_codes[..], [SubscribeReasonCode::Success(_)]);
                    self.subscribed.store(is_granted, Ordering::Relaxed);
                    if !is_granted {
                        // A node without a quorum refuses the subscription; reconnect and retry.
                        break;
                    }
                }
                Some(Packet::Publish(publish)) => {
                    self.received(shared, &publish);
                    if publish.qos != QoS::AtMostOnce {
                        connection.send(&Packet::PubAck(PubAck::new(publish.pkid, None)))?;
                    }
                }
                _ => {}
            }
        }
        connection.close()
    }

    fn received(&self, shared: &Shared, publish: &Publish) {
        let topic = String::from_utf8_lossy(&publish.topic);
        let Some(truck) = topic.strip_prefix(STATUS_TOPIC).and_then(|it| it.parse().ok()) else {
            return arrived(shared, &publish.payload);
        };
        let kind = if publish.payload == ONLINE { ReportKind::Online } else { ReportKind::Will };
        shared.report(truck, self.cluster, kind);
    }
}

fn arrived(shared: &Shared, payload: &[u8]) {
    let text = String::from_utf8_lossy(payload);
    let mut words = text.split(' ');
    let mut word = || words.next().and_then(|word| word.parse::<u64>().ok());
    let (Some(stream), Some(number), Some(sent)) = (word(), word(), word()) else { return };
    let key = (u8::try_from(stream).unwrap_or(u8::MAX), number);
    let latency = Duration::from_micros(micros().saturating_sub(sent));
    shared.ledger.lock().arrived(key, latency);
}
