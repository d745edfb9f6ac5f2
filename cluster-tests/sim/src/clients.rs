//! The MQTT clients of a run. They connect through any node of their cluster, and resume their sessions as
//! MQTT 5.0 requires. All run on one host, which no fault touches.

mod bystander;
mod churn;
pub(crate) mod connection;
pub(crate) mod device;
mod publisher;
mod resident;
mod rivals;
mod sensors;
pub(crate) mod settings;
mod subscriber;
pub(crate) mod truck;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;

use tokio::task::spawn_local;

use self::connection::Client;
use crate::history::{History, Role, WILL_FILTER};
use crate::plan::{Buffer, Cluster, Plan};
use crate::trucks::{TRUCKS, Trucks};

/// The cluster and QoS of each publisher, and whether it has a persistent session.
pub(crate) const PUBLISHERS: [(Cluster, u8, bool); 6] = [
    (Cluster::A, 0, false),
    (Cluster::A, 1, false),
    (Cluster::A, 1, true),
    (Cluster::A, 2, true),
    (Cluster::A, 1, true),
    (Cluster::B, 1, true),
];
/// The publishers that a link with classes treats specially, and the one that a busy EMQX refuses.
pub(crate) const URGENT: u8 = 3;
pub(crate) const LIVE_FIRST: u8 = 1;
pub(crate) const BUSY: u8 = 4;
pub(crate) const REMOTE_PUBLISHER: u8 = 5;

pub(crate) const DEVICE_FILTER: &str = "dev/#";
pub(crate) const ROUTE_FILTER: &str = "r/#";
/// The filters of the messages that cross from `a` to `b`.
pub(crate) const TO_B: [&str; 3] = ["t/a/#", DEVICE_FILTER, WILL_FILTER];
const GROUP_MEMBERS: usize = 2;
/// The member that stays away at the end, so that the other must get its queue.
const LEAVING_MEMBER: &str = "member-1";
const DEVICES: usize = 3;

pub(crate) fn topic(publisher: u8) -> String {
    format!("t/{}/{publisher}", PUBLISHERS[usize::from(publisher)].0.name())
}

/// What the clients share with the simulation.
#[derive(Default)]
pub(crate) struct Clients {
    pub(crate) history: RefCell<History>,
    /// The number of subscribers whose SUBSCRIBE is not acknowledged; `None` before they start.
    subscribing: Cell<Option<usize>>,
    /// Whether the publishers send new messages.
    pub(crate) are_publishing: Cell<bool>,
    /// Whether the devices have been switched on, which needs the links to work.
    pub(crate) have_devices: Cell<bool>,
    /// Whether the subscribers stay connected, so that their queues become empty.
    pub(crate) are_draining: Cell<bool>,
    /// The filters below [`ROUTE_FILTER`] that have a subscriber.
    pub(crate) routes: RefCell<BTreeSet<String>>,
    pub(crate) trucks: RefCell<Trucks>,
    pub(crate) settings: RefCell<settings::Settings>,
}

impl Clients {
    pub(crate) fn have_subscribed(&self) -> bool {
        self.subscribing.get() == Some(0)
    }

    /// The software of the clients' host.
    pub(crate) async fn run(self: Rc<Self>, plan: Rc<Plan>) -> turmoil::Result {
        let client = |name: &str, cluster, is_persistent| {
            Client::new(name, (&plan, cluster), is_persistent, self.clone())
        };
        let add =
            |name: &str, cluster, role| self.history.borrow_mut().add_receiver(name, cluster, role);
        let subscribe = |name: &str, cluster, filters: &[&str], qos, receiver| {
            self.subscribing.update(|count| Some(count.unwrap_or(0) + 1));
            spawn_local(subscriber::run(client(name, cluster, true), filters, qos, receiver));
        };
        for cluster in Cluster::ALL.into_iter().filter(|it| !plan.nodes(*it).is_empty()) {
            // Links cost more time than local subscribers, so a plan has either.
            let count =
                if plan.link.is_none() { 5 } else { 1 + usize::from(cluster == Cluster::A) };
            for (index, qos) in (0..count).zip([2, 1].into_iter().cycle()) {
                let name = format!("subscriber-{}{index}", cluster.name());
                subscribe(
                    &name,
                    cluster,
                    &["t/#"],
                    qos,
                    add(&name, cluster, Role::Subscriber(qos)),
                );
            }
            if cluster != Cluster::C {
                let name = format!("watcher-{}", cluster.name());
                let mut filters = vec![DEVICE_FILTER, WILL_FILTER];
                filters.extend((!plan.regions().is_empty()).then_some(truck::FILTER));
                subscribe(&name, cluster, &filters, 1, add(&name, cluster, Role::Watcher));
            }
        }
        let group = add("the shared group", Cluster::A, Role::Group);
        for index in 0..GROUP_MEMBERS {
            subscribe(&format!("member-{index}"), Cluster::A, &["$share/g/t/#"], 1, group);
        }
        for (index, (cluster, qos, is_persistent)) in (0..).zip(PUBLISHERS) {
            if !plan.nodes(cluster).is_empty() {
                let client = client(&format!("publisher-{index}"), cluster, is_persistent);
                spawn_local(publisher::run(client, index, qos));
            }
        }
        self.start_devices(&plan);
        std::future::pending().await
    }

    fn start_devices(self: &Rc<Self>, plan: &Plan) {
        let client = |name: &str, cluster, is_persistent| {
            Client::new(name, (plan, cluster), is_persistent, self.clone())
        };
        for index in 0..DEVICES {
            spawn_local(device::run(
                client(&format!("device-{index}"), Cluster::A, index != 2),
                index,
            ));
        }
        spawn_local(rivals::run(["rival-0", "rival-1"].map(|it| client(it, Cluster::A, false))));
        spawn_local(sensors::run(client("sensor", Cluster::A, false)));
        spawn_local(churn::run(client("churn", Cluster::A, false)));
        if let Some((writer, visitor)) = plan.link.and_then(settings::clusters) {
            spawn_local(settings::write(client("operator", writer, false)));
            spawn_local(settings::visit(client("visitor", visitor, false)));
        }
        // Of two voters, neither can go on without the other.
        for node in plan.nodes(Cluster::A).filter(|_| plan.nodes(Cluster::A).len() > 2) {
            spawn_local(resident::run(self.clone(), node, plan.lost_after()));
        }
        if plan.link.is_some_and(|link| matches!(link.buffer, Buffer::Small(_))) {
            spawn_local(bystander::run(client("bystander", Cluster::A, true)));
        }
        for index in (0..TRUCKS).filter(|_| !plan.regions().is_empty()) {
            let name = format!("{}{index}", truck::PREFIX);
            let of_region = |region| (region, client(&name, region, index % 2 == 0));
            spawn_local(truck::run(plan.regions().into_iter().map(of_region).collect(), index));
        }
    }
}
