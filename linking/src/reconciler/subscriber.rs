//! The parts of a running link that ask the remote for messages.

use std::sync::Arc;

use actix::{Actor, Addr};
use spanmq_link_protocol::config::LinkConfig;
use spanmq_link_protocol::interest::LocalSubscription;
use spanmq_link_protocol::reason::ReasonWord;
use tokio::task::JoinHandle;

use super::Common;
use crate::context::LinkContext;
use crate::mqtt_link::{self, MqttLink};
use crate::registry::LinkState;
use crate::replicator::{self, Replicator};

pub(super) struct Subscriber {
    context: Arc<LinkContext>,
    actor: Speaker,
    /// With `retained = sync`.
    comparing: Option<JoinHandle<()>>,
    /// Lets go of the SUBACKs that wait for the link.
    confirming: JoinHandle<()>,
}

#[derive(Clone)]
enum Speaker {
    Link(Addr<Replicator>),
    /// It sends too: an MQTT link has no pool.
    Mqtt(Addr<MqttLink>),
    /// A sink asks for nothing.
    Nobody,
}

impl Subscriber {
    pub(super) fn start(common: &Common, state: &Arc<LinkState>, link: &Arc<LinkConfig>) -> Self {
        let context = Arc::new(LinkContext {
            common: common.clone(),
            link: link.clone(),
            state: state.clone(),
        });
        *state.warnings.lock() = Default::default();
        let actor = if link.mqtt.is_some() {
            state.status.forget_connections_above(0);
            Speaker::Mqtt(state.mqtt.write().insert(MqttLink::new(context.clone()).start()).clone())
        } else if link.sink.is_some() {
            Speaker::Nobody
        } else {
            Speaker::Link(Replicator::new(context.clone()).start())
        };
        let mqtt = match &actor {
            Speaker::Mqtt(actor) => Some(actor.clone().recipient()),
            Speaker::Link(_) | Speaker::Nobody => None,
        };
        let comparing =
            link.syncs_retained.then(|| actix::spawn(crate::retained::run(context.clone(), mqtt)));
        let confirming = actix::spawn(confirm(context.clone(), actor.clone()));
        Self { context, actor, comparing, confirming }
    }

    /// `next` is the configuration that takes its place.
    pub(super) fn stop(&self, word: ReasonWord, next: Option<&LinkConfig>) {
        self.comparing.iter().chain([&self.confirming]).for_each(JoinHandle::abort);
        match &self.actor {
            Speaker::Nobody => {}
            Speaker::Link(actor) => actor.do_send(replicator::Stop(word)),
            Speaker::Mqtt(actor) => {
                let is_other = |next: &LinkConfig| {
                    next.mqtt.is_none() || next.clientid != self.context.link.clientid
                };
                *self.context.state.mqtt.write() = None;
                actor.do_send(mqtt_link::Stop {
                    ends_session: word == ReasonWord::Disabled || next.is_some_and(is_other),
                });
            }
        }
    }

    pub(super) fn has_died(&self) -> bool {
        let lives = match &self.actor {
            Speaker::Link(actor) => actor.connected(),
            Speaker::Mqtt(actor) => actor.connected(),
            Speaker::Nobody => true,
        };
        !lives || self.comparing.iter().chain([&self.confirming]).any(JoinHandle::is_finished)
    }

    pub(super) fn replicator(&self) -> Option<&Addr<Replicator>> {
        match &self.actor {
            Speaker::Link(actor) => Some(actor),
            Speaker::Mqtt(_) | Speaker::Nobody => None,
        }
    }
}

async fn confirm(context: Arc<LinkContext>, actor: Speaker) {
    let confirm = async |subscriptions: Vec<LocalSubscription>| match &actor {
        Speaker::Link(actor) => actor.send(replicator::Confirm(subscriptions)).await.ok(),
        Speaker::Nobody => None,
        Speaker::Mqtt(_) => {
            let filters = subscriptions.into_iter().map(|it| it.filter).collect();
            mqtt_link::relay::confirm(&context, filters).await
        }
    };
    context.state.status.subacks.serve(confirm).await;
}
