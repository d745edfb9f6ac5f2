//! The MQTT clients of a run. They connect through any node, and resume their sessions as MQTT 5.0
//! requires. All run on one host, which no fault touches.

mod connection;
mod publisher;
mod subscriber;

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use self::connection::Client;
use crate::history::History;
use crate::plan::Plan;

/// The QoS of each publisher, and whether it has a persistent session.
pub(crate) const PUBLISHERS: [(u8, bool); 4] = [(0, false), (1, false), (1, true), (2, true)];
const SUBSCRIBERS: usize = 5;
const GROUP_MEMBERS: usize = 2;

/// What the clients share with the simulation.
#[derive(Default)]
pub(crate) struct Clients {
    pub(crate) history: RefCell<History>,
    subscribed: Cell<usize>,
    /// Whether the publishers send new messages.
    pub(crate) are_publishing: Cell<bool>,
    /// Whether the subscribers stay connected, so that their queues become empty.
    pub(crate) are_draining: Cell<bool>,
}

impl Clients {
    pub(crate) fn have_subscribed(&self) -> bool {
        self.subscribed.get() == SUBSCRIBERS + GROUP_MEMBERS
    }

    /// The software of the clients' host.
    pub(crate) async fn run(self: Rc<Self>, plan: Plan) -> turmoil::Result {
        let client = |name, is_persistent| Client::new(name, is_persistent, &plan, self.clone());
        let subscribe = |name, filter, qos, receiver| {
            let subscriber = subscriber::run(client(name, true), filter, qos, receiver);
            tokio::task::spawn_local(subscriber);
        };
        for (index, qos) in (0..SUBSCRIBERS).zip([2, 1].into_iter().cycle()) {
            let name = format!("subscriber-{index}");
            let receiver = self.history.borrow_mut().add_receiver(&name, qos, false);
            subscribe(name, "t/#", qos, receiver);
        }
        let group = self.history.borrow_mut().add_receiver("the shared group", 1, true);
        for index in 0..GROUP_MEMBERS {
            subscribe(format!("member-{index}"), "$share/g/t/#", 1, group);
        }
        for (index, (qos, is_persistent)) in (0..).zip(PUBLISHERS) {
            let client = client(format!("publisher-{index}"), is_persistent);
            tokio::task::spawn_local(publisher::run(client, index, qos));
        }
        std::future::pending().await
    }
}
