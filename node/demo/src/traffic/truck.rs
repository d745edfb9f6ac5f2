//! A publisher of the demo. It sends numbered positions and its status, and can change cluster.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rumqttc::v5::mqttbytes::QoS;
use rumqttc::v5::mqttbytes::v5::{LastWill, Login, Packet, PubAck, PubAckReason, Publish};
use spanmq_cli::{Failure, MqttConnection};

use super::shared::{
    ONLINE, POLL_PERIOD, RECONNECT_DELAY, SESSION_EXPIRY, STATUS_TOPIC, Shared, micros, spawn,
};
use crate::fleet::ReportKind;
use crate::layout::{CLIENTS, TRUCK_USER};
use crate::ledger::Key;

/// Maximum number of unacknowledged messages per publisher.
const IN_FLIGHT_MAX: usize = 32;
/// Interval between two "online" messages. They are not retained, because retained sync would make
/// the link forward all of its topics, with or without a subscriber.
const STATUS_PERIOD: Duration = Duration::from_secs(1);
/// The Reason String of the DISCONNECT that a client gets after it has changed region.
const CHANGED_REGION: &str = "connected to another region";

/// A message that the broker has not acknowledged yet.
struct InFlight {
    id: u16,
    key: Key,
    payload: String,
}

#[derive(Default)]
pub(super) struct Truck {
    number: u8,
    pause: Duration,
    /// The index of the cluster of the latest connection.
    cluster: usize,
    /// The next sequence number for each cluster. Messages keep their order only within a cluster,
    /// so the ledger counts two streams for each truck.
    next: [u64; 2],
    last_id: u16,
    /// Unacknowledged messages, in the order in which they were sent.
    open: Vec<InFlight>,
    /// The messages that the broker rejected. They are sent again.
    refused: VecDeque<Key>,
}

impl Truck {
    pub(super) fn new(number: u8, pause: Duration) -> Self {
        Self { number, pause, ..Self::default() }
    }

    pub(super) fn drive(mut self, shared: &Arc<Shared>) {
        #[cfg(feature = "testing")]
        fail::fail_point!("demo::truck");
        for attempt in usize::from(self.number).. {
            let done = !shared.is_publishing() && self.open.is_empty() && self.refused.is_empty();
            if done || !shared.is_running() {
                return;
            }
            // After any connection error, try the next node.
            if self.connect(shared, attempt).and_then(|c| self.work(shared, c)).is_err() {
                std::thread::sleep(RECONNECT_DELAY);
            }
        }
    }

    fn connect(&mut self, shared: &Shared, attempt: usize) -> Result<MqttConnection, Failure> {
        let (id, cluster) = (format!("truck-{}", self.number), shared.cluster());
        let will = LastWill::new(self.status_topic(), "offline", QoS::AtLeastOnce, false, None);
        let login = Login::new(TRUCK_USER, &shared.layout.password);
        let port = shared.port(cluster, attempt);
        let connection =
            MqttConnection::resume(port, &id, SESSION_EXPIRY, Some(will), Some(login))?;
        if std::mem::replace(&mut self.cluster, cluster) != cluster {
            shared.report(self.number, cluster, ReportKind::Moved);
        }
        Ok(connection)
    }

    fn work(
        &mut self,
        shared: &Arc<Shared>,
        mut connection: MqttConnection,
    ) -> Result<(), Failure> {
        for open in &self.open {
            connection.send(&self.packet(open, connection.session_present))?;
        }
        let open_max = IN_FLIGHT_MAX.min(usize::from(connection.receive_max));
        let (mut due, mut status_due) = (Instant::now(), Instant::now());
        while shared.is_running() {
            let publishing = shared.is_publishing() || !self.refused.is_empty();
            if !publishing && self.open.is_empty() {
                return connection.close();
            }
            if shared.cluster() != self.cluster {
                self.abandon(shared.clone(), connection);
                return Ok(());
            }
            if publishing && Instant::now() >= status_due {
                let online = Publish::new(self.status_topic(), QoS::AtMostOnce, ONLINE, None);
                connection.send(&Packet::Publish(online))?;
                status_due = Instant::now() + STATUS_PERIOD;
            }
            while publishing && self.open.len() < open_max && Instant::now() >= due {
                let open = self.compose(shared);
                let packet = self.packet(&open, false);
                self.open.push(open);
                connection.send(&packet)?;
                // After a stall, skip the missed send times instead of catching up in a burst.
                due =
                    (due + self.pause).max(Instant::now().checked_sub(POLL_PERIOD).unwrap_or(due));
            }
            let next_poll = Instant::now() + POLL_PERIOD;
            // Without a message to send, `due` stays in the past, and nothing would be read.
            let can_send = publishing && self.open.len() < open_max;
            let until = if can_send { due.min(next_poll) } else { next_poll };
            if let Some(Packet::PubAck(ack)) = connection.receive(Some(until))? {
                self.settle(shared, &ack);
            }
        }
        connection.close()
    }

    /// Leaves a connection open and its will set, as a device does that has lost its network path.
    /// A thread reports when the cluster closes it.
    fn abandon(&self, shared: Arc<Shared>, mut connection: MqttConnection) {
        let (number, cluster) = (self.number, self.cluster);
        // Ignore a failure to start the thread: the connection is then closed at once.
        let _ = spawn("old-connection", move || {
            while shared.is_running() {
                if let Err(end) = connection.receive(Some(Instant::now() + POLL_PERIOD)) {
                    if end.to_string().contains(CHANGED_REGION) {
                        shared.report(number, cluster, ReportKind::Closed);
                    }
                    return;
                }
            }
        });
    }

    fn status_topic(&self) -> String {
        format!("{STATUS_TOPIC}{}", self.number)
    }

    fn compose(&mut self, shared: &Shared) -> InFlight {
        let key = self.refused.pop_front().unwrap_or_else(|| {
            shared.ledger.lock().published();
            let stream = if self.cluster == 0 { self.number } else { self.number + CLIENTS };
            self.next[self.cluster] += 1;
            (stream, self.next[self.cluster] - 1)
        });
        loop {
            self.last_id = self.last_id.checked_add(1).unwrap_or(1);
            if self.open.iter().all(|open| open.id != self.last_id) {
                break;
            }
        }
        let payload = format!("{} {} {}", key.0, key.1, micros());
        InFlight { id: self.last_id, key, payload }
    }

    fn packet(&self, open: &InFlight, repeated: bool) -> Packet {
        let topic = format!("fleet/truck-{}/position", self.number);
        let mut publish = Publish::new(topic, QoS::AtLeastOnce, open.payload.clone(), None);
        (publish.pkid, publish.dup) = (open.id, repeated);
        Packet::Publish(publish)
    }

    fn settle(&mut self, shared: &Shared, ack: &PubAck) {
        let Some(place) = self.open.iter().position(|open| open.id == ack.pkid) else { return };
        let open = self.open.remove(place);
        match ack.reason {
            PubAckReason::Success | PubAckReason::NoMatchingSubscribers => {
                shared.ledger.lock().acknowledged(Instant::now(), open.key);
            }
            _ => self.refused.push_back(open.key),
        }
    }
}
