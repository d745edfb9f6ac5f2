//! A machine that behaves like an EMQX cluster. It has one subscriber for everything that crosses to it,
//! and one publisher.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{bail, ensure};
use spanmq_link_protocol::ids::{NodeHash, forwarder, routesync};
use spanmq_link_protocol::message::{
    ActorInit, ControlOp, Heartbeat, InitResult, MessageRecord, PROTOCOL_VERSION, Qos, RouteBatch,
    RouteOp, Sender,
};
use spanmq_link_protocol::term::DecodeLimits;
use spanmq_link_protocol::topics;
use spanmq_test_client::{Connect, Packet, Property, Version, publish, subscribe};
use spanmq_test_emqx::{Profile, Server};
use tokio::time::{sleep, timeout};
use turmoil::Sim;

use crate::clients::connection::{Connection, PUBACK};
use crate::clients::{BUSY, Clients, REMOTE_PUBLISHER, TO_B, device, topic};
use crate::history::{Payload, Role};
use crate::machines;
use crate::plan::{Cluster, Plan};

const ACTOR: &str = "emqx@b.example";
const PREFIX: &str = "clink-b-";
const ANSWER_LIMIT: Duration = Duration::from_secs(4);
const RECONNECT_PAUSE: Duration = Duration::from_millis(500);
const HEARTBEAT_PAUSE: Duration = Duration::from_secs(5);
const PUBLISH_PAUSE: Duration = Duration::from_millis(100);
/// A connection notices a disabled half within this time of its first dropped message.
const CHECK_PAUSE_MAX: Duration = Duration::from_secs(4);
/// The IDs of the properties Response Topic and Correlation Data.
const RESPONSE_TOPIC: u8 = 0x08;
const CORRELATION_DATA: u8 = 0x09;

pub(crate) struct Emqx {
    pub(crate) server: RefCell<Server>,
    profile: Profile,
    plan: Rc<Plan>,
    clients: Rc<Clients>,
    receiver: usize,
    is_down: Cell<bool>,
    incarnation: Cell<u64>,
    /// The number of the last message that its publisher has sent, and of the last connection.
    sent: Cell<(u32, u64)>,
    /// What its disabled half has dropped, each with the time of the first drop on that connection.
    dropped: RefCell<Vec<(Duration, MessageRecord)>>,
}

impl Emqx {
    pub(crate) fn add(sim: &mut Sim<'_>, plan: &Rc<Plan>, clients: &Rc<Clients>) -> Rc<Self> {
        let profile = plan.link.map_or(Profile::P6, |link| link.profile);
        let mut server = Server::new(Cluster::B.name(), profile);
        // A retained sync copies this value. It has no date, and no later write reaches this store.
        server.retained.insert(device::status_topic(1), Payload::Will(0).encode());
        let receiver = clients.history.borrow_mut().add_receiver("EMQX", Cluster::B, Role::Emqx);
        let (server, plan, clients) = (server.into(), plan.clone(), clients.clone());
        let (is_down, incarnation, sent, dropped) = Default::default();
        let emqx = Rc::new(Self {
            server,
            profile,
            plan,
            clients,
            receiver,
            is_down,
            incarnation,
            sent,
            dropped,
        });
        let software = emqx.clone();
        sim.host(emqx.host(), move || software.clone().run());
        emqx
    }

    fn host(&self) -> String {
        machines::name(self.plan.machines(Cluster::B).start)
    }

    /// Kills or restarts the cluster, which loses the routes that it has learnt.
    pub(crate) fn set_down(&self, sim: &mut Sim<'_>, is_down: bool) {
        self.is_down.set(is_down);
        self.server.borrow_mut().forget();
        sim.bounce(self.host());
    }

    pub(crate) fn enable_half(&self, enabled: bool, now: Duration) {
        self.server.borrow_mut().refusal = (!enabled).then(|| "cluster_link_disabled".to_owned());
        let unnoticed = &mut self.clients.history.borrow_mut().receivers[self.receiver].unnoticed;
        let recent = self.dropped.take().into_iter().filter(|(at, _)| *at + CHECK_PAUSE_MAX > now);
        unnoticed
            .extend(recent.map(|(_, it)| (it.topic.to_string(), Payload::decode(&it.payload))));
    }

    pub(crate) fn set_busy(&self, is_busy: bool) {
        self.server.borrow_mut().busy_topic = is_busy.then(|| topic(BUSY));
    }

    async fn run(self: Rc<Self>) -> turmoil::Result {
        if self.is_down.get() {
            return std::future::pending().await;
        }
        self.incarnation.update(|it| it + 1);
        let (node, [first, second]) = (NodeHash::of(ACTOR), [self.clone(), self.clone()]);
        tokio::task::spawn_local(first.keep_connected(routesync(PREFIX, &node), Self::send_routes));
        tokio::task::spawn_local(second.keep_connected(forwarder(PREFIX, &node, 1), Self::forward));
        let listener = machines::listen(machines::MQTT_PORT).await;
        loop {
            let connection = Connection::new(listener.accept().await?.0);
            tokio::task::spawn_local(self.clone().serve(connection));
        }
    }

    async fn serve(self: Rc<Self>, mut connection: Connection) -> anyhow::Result<()> {
        let mut first_drop = None;
        loop {
            let ((first, body), mut out) = (connection.next_frame().await?, Vec::new());
            let is_open = self.server.borrow_mut().answer(first, &body, &mut out);
            for (record, _) in self.server.borrow_mut().seen.messages.drain(..) {
                let history = &mut self.clients.history.borrow_mut();
                history.received(self.receiver, &record.topic, &record.payload);
            }
            first_drop.take_if(|_| self.server.borrow().refusal.is_none());
            for record in self.server.borrow_mut().seen.dropped.drain(..) {
                let now = turmoil::sim_elapsed().unwrap_or_default();
                self.dropped.borrow_mut().push((*first_drop.get_or_insert(now), record));
            }
            connection.send(&out).await?;
            ensure!(is_open, "the link has broken the protocol");
        }
    }

    async fn keep_connected(
        self: Rc<Self>,
        client_id: String,
        work: impl AsyncFn(&Self, Connection) -> anyhow::Result<()>,
    ) {
        loop {
            sleep(RECONNECT_PAUSE).await;
            let node = rand::random_range(self.plan.nodes(Cluster::A));
            let ended = match Connection::open(node, &Connect::new(&client_id)).await {
                Ok((connection, _)) => work(&self, connection).await,
                Err(error) => Err(error),
            };
            tracing::debug!(
                client_id,
                ?node,
                why = ended.err().map(|it| it.to_string()),
                "disconnected"
            );
        }
    }

    async fn send_routes(&self, mut connection: Connection) -> anyhow::Result<()> {
        let (actor, incarnation) = (ACTOR.to_owned(), self.incarnation.get());
        let (route, response) = (topics::route("b"), topics::response("b", ACTOR));
        let control = |with: &[Property], payload: &[u8]| {
            publish(Version::V5, 0x32, route.as_bytes(), Some(1), with, payload)
        };
        connection.send(&subscribe(Version::V5, 2, &[], &[(response.as_bytes(), 1)])).await?;
        timeout(ANSWER_LIMIT, connection.next()).await??;
        let (target_cluster, protocol_version) = ("a".to_owned(), PROTOCOL_VERSION);
        let init =
            ActorInit { actor: actor.clone(), incarnation, target_cluster, protocol_version };
        let with =
            [Property::Text(RESPONSE_TOPIC, response), Property::Binary(CORRELATION_DATA, vec![1])];
        connection.send(&control(&with, &init.encode())).await?;
        // The reply and the PUBACK come in any order.
        for _ in 0..2 {
            if let Packet::Publish { id, payload, .. } =
                timeout(ANSWER_LIMIT, connection.next()).await??
            {
                connection.acknowledge(PUBACK, id).await?;
                match ControlOp::decode(payload.into(), DecodeLimits::default())?.message {
                    ControlOp::ActorInitAck(ack)
                        if matches!(ack.result, InitResult::Accepted { .. }) => {}
                    other => bail!("{other:?}"),
                }
            }
        }
        let ops = TO_B.map(|filter| RouteOp::add(filter, filter)).into();
        let mut next =
            ControlOp::Route(RouteBatch { actor: actor.clone(), incarnation, ops }).encode();
        loop {
            connection.send(&control(&[], &next)).await?;
            acknowledgement(&mut connection).await?;
            if let Ok(unexpected) = timeout(HEARTBEAT_PAUSE, connection.next()).await {
                bail!("{unexpected:?}");
            }
            next = Heartbeat { actor: actor.clone(), incarnation }.encode();
        }
    }

    async fn forward(&self, mut connection: Connection) -> anyhow::Result<()> {
        self.sent.update(|(number, connections)| (number, connections + 1));
        loop {
            sleep(PUBLISH_PAUSE).await;
            if !self.clients.are_publishing.get() {
                continue;
            }
            self.sent.update(|(number, connections)| (number + 1, connections));
            let (number, connections) = self.sent.get();
            let id = (REMOTE_PUBLISHER, number);
            self.clients.history.borrow_mut().sent(id, connections);
            let record = MessageRecord {
                id: rand::random(),
                qos: Qos::AtLeastOnce,
                from: Sender::Client("publisher".into()),
                retain: false,
                dup: false,
                topic: topic(REMOTE_PUBLISHER).into(),
                payload: Payload::Message(id).encode().into(),
                timestamp_ms: spanmq_clock::wall_ms().cast_signed(),
                publisher: Default::default(),
                properties: Default::default(),
            };
            let (topic, payload) = (topics::message("b"), self.profile.encode(&record));
            connection
                .send(&publish(Version::V5, 0x32, topic.as_bytes(), Some(1), &[], &payload))
                .await?;
            acknowledgement(&mut connection).await?;
            self.clients.history.borrow_mut().acknowledged(id);
        }
    }
}

async fn acknowledgement(connection: &mut Connection) -> anyhow::Result<()> {
    match timeout(ANSWER_LIMIT, connection.next()).await?? {
        Packet::Ack { code: ..0x80, .. } => Ok(()),
        other => bail!("{other:?}"),
    }
}
