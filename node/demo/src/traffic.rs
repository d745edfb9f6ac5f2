//! The demo's MQTT clients: trucks that publish in us-east, and one service per truck that
//! subscribes in eu-west. They use persistent sessions and reconnect to the next node, so killing a
//! node must not lose a message.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::Context;
use parking_lot::Mutex;
use rumqttc::v5::mqttbytes::QoS;
use rumqttc::v5::mqttbytes::v5::{
    Filter, Packet, PubAck, PubAckReason, Publish, Subscribe, SubscribeReasonCode,
};

use crate::ledger::Ledger;
use crate::wait::Waiter;
use spanmq_cli::{Failure, MqttConnection};

/// The number of publishers (trucks), which is also the number of subscribers (services).
pub(crate) const CLIENTS: u8 = 3;
/// Session expiry in seconds, long enough to outlast any outage in the demo.
const SESSION_EXPIRY: u32 = 3_600;
/// Maximum number of unacknowledged messages per publisher.
const IN_FLIGHT_MAX: usize = 32;
/// Delay before a client tries the next node.
const RECONNECT_DELAY: Duration = Duration::from_millis(50);
/// How often a waiting client checks whether it should stop.
const POLL_PERIOD: Duration = Duration::from_millis(100);

struct Shared {
    ledger: Arc<Mutex<Ledger>>,
    publishing: AtomicBool,
    running: AtomicBool,
    /// For each service, whether the broker has granted its subscription.
    subscribed: [AtomicBool; CLIENTS as usize],
}

impl Shared {
    fn is_publishing(&self) -> bool {
        self.publishing.load(Ordering::Relaxed)
    }

    fn is_running(&self) -> bool {
        self.running.load(Ordering::Relaxed)
    }
}

/// All publishers and subscribers of the demo. Dropping this value stops their threads.
pub(crate) struct Traffic {
    shared: Arc<Shared>,
    trucks: Vec<JoinHandle<()>>,
    services: Vec<JoinHandle<()>>,
}

impl Traffic {
    /// Starts the demo's subscribers (the services), which connect to the nodes at these MQTT
    /// ports.
    pub(crate) fn listen(ports: &[u16], ledger: Arc<Mutex<Ledger>>) -> anyhow::Result<Self> {
        let (publishing, running) = (AtomicBool::new(true), AtomicBool::new(true));
        let shared =
            Arc::new(Shared { ledger, publishing, running, subscribed: Default::default() });
        let mut traffic = Self { shared, trucks: Vec::new(), services: Vec::new() };
        for number in 0..CLIENTS {
            let (shared, ports) = (traffic.shared.clone(), ports.to_vec());
            traffic.services.push(spawn("service", move || serve(&shared, &ports, number))?);
        }
        Ok(traffic)
    }

    /// Whether all services have their SUBACK. A route can reach the other cluster earlier, even
    /// that of a subscription that is then refused.
    pub(crate) fn is_subscribed(&self) -> bool {
        self.shared.subscribed.iter().all(|it| it.load(Ordering::Relaxed))
    }

    /// Starts the demo's publishers (the trucks), which together send `rate` messages per second.
    pub(crate) fn publish(&mut self, ports: &[u16], rate: u32) -> anyhow::Result<()> {
        let pause = Duration::from_secs(1) * u32::from(CLIENTS) / rate;
        for number in 0..CLIENTS {
            let (shared, ports) = (self.shared.clone(), ports.to_vec());
            let truck = Truck { number, pause, ..Truck::default() };
            self.trucks.push(spawn("truck", move || truck.drive(&shared, &ports))?);
        }
        Ok(())
    }

    /// Whether a truck has sent a message.
    pub(crate) fn has_published(&self) -> bool {
        self.shared.ledger.lock().numbers(Instant::now()).published > 0
    }

    /// Stops publishing and waits up to `limit` for all acknowledged messages to arrive. Returns
    /// early if `waiter` is cancelled. The result tells whether any message arrived meanwhile.
    pub(crate) fn finish(&self, limit: Duration, waiter: &Waiter) -> bool {
        self.shared.publishing.store(false, Ordering::Relaxed);
        let crossed = || self.shared.ledger.lock().numbers(Instant::now()).crossed;
        let (start, before) = (Instant::now(), crossed());
        let is_open = || {
            let waiting = self.shared.ledger.lock().numbers(Instant::now()).waiting;
            waiting > 0 || self.trucks.iter().any(|truck| !truck.is_finished())
        };
        while is_open() && start.elapsed() < limit && !waiter.is_over() {
            std::thread::sleep(Duration::from_millis(10));
        }
        crossed() > before
    }
}

impl Drop for Traffic {
    fn drop(&mut self) {
        self.shared.running.store(false, Ordering::Relaxed);
        for thread in self.trucks.drain(..).chain(self.services.drain(..)) {
            let _ = thread.join();
        }
    }
}

fn spawn(name: &str, body: impl FnOnce() + Send + 'static) -> anyhow::Result<JoinHandle<()>> {
    let thread = std::thread::Builder::new().name(name.to_owned()).spawn(body);
    thread.context("cannot start a thread")
}

fn micros() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
}

/// A message that the broker has not acknowledged yet.
struct InFlight {
    id: u16,
    number: u64,
    payload: String,
}

#[derive(Default)]
struct Truck {
    number: u8,
    pause: Duration,
    next: u64,
    last_id: u16,
    /// Unacknowledged messages, in the order in which they were sent.
    open: Vec<InFlight>,
    /// Sequence numbers of the messages that the broker rejected. They are sent again.
    refused: VecDeque<u64>,
}

impl Truck {
    fn drive(mut self, shared: &Shared, ports: &[u16]) {
        #[cfg(feature = "testing")]
        fail::fail_point!("demo::truck");
        let id = format!("truck-{}", self.number);
        for node in usize::from(self.number).. {
            let done = !shared.is_publishing() && self.open.is_empty() && self.refused.is_empty();
            if done || !shared.is_running() {
                return;
            }
            let connection = MqttConnection::resume(ports[node % ports.len()], &id, SESSION_EXPIRY);
            // After any connection error, try the next node.
            if connection.and_then(|c| self.work(shared, c)).is_err() {
                std::thread::sleep(RECONNECT_DELAY);
            }
        }
    }

    fn work(&mut self, shared: &Shared, mut connection: MqttConnection) -> Result<(), Failure> {
        for open in &self.open {
            connection.send(&self.packet(open, connection.session_present))?;
        }
        let open_max = IN_FLIGHT_MAX.min(usize::from(connection.receive_max));
        let mut due = Instant::now();
        while shared.is_running() {
            let publishing = shared.is_publishing() || !self.refused.is_empty();
            if !publishing && self.open.is_empty() {
                return connection.close();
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

    fn compose(&mut self, shared: &Shared) -> InFlight {
        let number = self.refused.pop_front().unwrap_or_else(|| {
            shared.ledger.lock().published();
            self.next += 1;
            self.next - 1
        });
        loop {
            self.last_id = self.last_id.checked_add(1).unwrap_or(1);
            if self.open.iter().all(|open| open.id != self.last_id) {
                break;
            }
        }
        let payload = format!("{} {number} {}", self.number, micros());
        InFlight { id: self.last_id, number, payload }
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
                let key = (self.number, open.number);
                shared.ledger.lock().acknowledged(Instant::now(), key);
            }
            _ => self.refused.push_back(open.number),
        }
    }
}

fn serve(shared: &Shared, ports: &[u16], number: u8) {
    let id = format!("service-{number}");
    let subscribed = &shared.subscribed[usize::from(number)];
    for node in usize::from(number).. {
        if !shared.is_running() {
            return;
        }
        let connection = MqttConnection::resume(ports[node % ports.len()], &id, SESSION_EXPIRY);
        let listened = connection.and_then(|c| listen(shared, c, number, subscribed));
        if listened.is_err() || !subscribed.load(Ordering::Relaxed) {
            std::thread::sleep(RECONNECT_DELAY);
        }
    }
}

fn listen(
    shared: &Shared,
    mut connection: MqttConnection,
    number: u8,
    subscribed: &AtomicBool,
) -> Result<(), Failure> {
    subscribed.fetch_and(connection.session_present, Ordering::Relaxed);
    if !subscribed.load(Ordering::Relaxed) {
        let filter = Filter::new(format!("fleet/truck-{number}/#"), QoS::AtLeastOnce);
        let mut subscribe = Subscribe::new_many([filter], None);
        subscribe.pkid = 1;
        connection.send(&Packet::Subscribe(subscribe))?;
    }
    while shared.is_running() {
        match connection.receive(Some(Instant::now() + POLL_PERIOD))? {
            Some(Packet::SubAck(ack)) => {
                let is_granted = matches!(ack.return_codes[..], [SubscribeReasonCode::Success(_)]);
                subscribed.store(is_granted, Ordering::Relaxed);
                if !is_granted {
                    // A node without a quorum refuses the subscription; reconnect and retry.
                    break;
                }
            }
            Some(Packet::Publish(publish)) => {
                arrived(shared, &publish.payload);
                connection.send(&Packet::PubAck(PubAck::new(publish.pkid, None)))?;
            }
            _ => {}
        }
    }
    connection.close()
}

fn arrived(shared: &Shared, payload: &[u8]) {
    let text = String::from_utf8_lossy(payload);
    let mut words = text.split(' ');
    let mut word = || words.next().and_then(|word| word.parse::<u64>().ok());
    let (Some(device), Some(number), Some(sent)) = (word(), word(), word()) else { return };
    let key = (u8::try_from(device).unwrap_or(u8::MAX), number);
    let latency = Duration::from_micros(micros().saturating_sub(sent));
    shared.ledger.lock().arrived(key, latency);
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::{TcpListener, TcpStream};

    use super::*;

    /// Reads a packet that is shorter than 128 bytes, and returns its type.
    fn read_packet(stream: &mut TcpStream) -> std::io::Result<u8> {
        let mut header = [0; 2];
        stream.read_exact(&mut header)?;
        stream.read_exact(&mut vec![0; header[1].into()])?;
        Ok(header[0] >> 4)
    }

    #[test]
    fn subscriber_retries_after_a_refused_subscription() -> anyhow::Result<()> {
        let (connect, subscribe, disconnect) = (1, 8, 14);
        let server = TcpListener::bind("127.0.0.1:0")?;
        let traffic = Traffic::listen(&[server.local_addr()?.port()], Arc::default())?;
        // Accept one more connection than there are subscribers, so at least one is a reconnect.
        for stream in server.incoming().take(usize::from(CLIENTS) + 1) {
            let mut stream = stream?;
            stream.set_read_timeout(Some(Duration::from_secs(120)))?;
            assert_eq!(read_packet(&mut stream)?, connect);
            stream.write_all(&[0x20, 3, 0, 0, 0])?;
            assert_eq!(read_packet(&mut stream)?, subscribe);
            stream.write_all(&[0x90, 4, 0, 1, 0, 0x80])?;
            assert_eq!(read_packet(&mut stream)?, disconnect);
        }
        assert!(!traffic.is_subscribed());
        // Close the listener first, or the subscribers would wait for a CONNACK before they stop.
        drop(server);
        drop(traffic);
        Ok(())
    }

    #[test]
    fn publisher_reads_an_acknowledgement_that_arrives_after_publishing_has_stopped()
    -> anyhow::Result<()> {
        let (connect, publish, disconnect) = (1, 3, 14);
        let server = TcpListener::bind("127.0.0.1:0")?;
        let shared = Shared {
            ledger: Arc::default(),
            publishing: AtomicBool::new(true),
            running: AtomicBool::new(true),
            subscribed: Default::default(),
        };
        let (shared, port) = (Arc::new(shared), server.local_addr()?.port());
        let truck = Truck { pause: Duration::from_millis(1), ..Truck::default() };
        let of_truck = shared.clone();
        spawn("truck", move || truck.drive(&of_truck, &[port]))?;
        let (mut stream, _) = server.accept()?;
        stream.set_read_timeout(Some(Duration::from_secs(120)))?;
        assert_eq!(read_packet(&mut stream)?, connect);
        // A Receive Maximum of 2 stops the truck after two messages.
        stream.write_all(&[0x20, 6, 0, 0, 3, 0x21, 0, 2])?;
        assert_eq!([read_packet(&mut stream)?, read_packet(&mut stream)?], [publish; 2]);
        shared.publishing.store(false, Ordering::Relaxed);
        for id in [1, 2] {
            std::thread::sleep(2 * POLL_PERIOD);
            stream.write_all(&[0x40, 2, 0, id])?;
        }
        assert_eq!(read_packet(&mut stream)?, disconnect);
        assert_eq!(shared.ledger.lock().numbers(Instant::now()).acknowledged, 2);
        Ok(())
    }
}
