//! The actors and tasks of a running link that subscribe to the remote's messages.

use std::sync::Arc;

use actix::Addr;
use spanmq_host::LocalThread;
use spanmq_link_protocol::config::{LinkConfig, RetainedMode};
use spanmq_link_protocol::interest::LocalSubscription;
use spanmq_link_protocol::reason::ReasonWord;
use tokio::task::JoinHandle;

use crate::context::LinkContext;
use crate::fetch;
use crate::mqtt_handle::MqttHandle;
use crate::mqtt_link::{self, MqttLink};
use crate::replicator::{self, Replicator};
use crate::threads::start_actor;

pub(super) struct Subscriber {
    context: Arc<LinkContext>,
    actor: LinkActor,
    /// The task that syncs retained messages, or reports that they are not synced. A sink has none.
    comparing: Option<JoinHandle<()>>,
    /// The task that releases SUBACKs once the remote knows their subscriptions.
    confirming: JoinHandle<()>,
    /// The task that fetches the retained messages of new subscriptions, with `retained = follow`.
    fetching: Option<JoinHandle<()>>,
    /// The task that sends notes to the other region, if the link has `region` settings.
    notes: Option<JoinHandle<()>>,
}

#[derive(Clone)]
enum LinkActor {
    Link(Addr<Replicator>),
    /// The actor of a link with `protocol = mqtt`. It also sends messages, because such a link has
    /// no separate connections for forwarding.
    Mqtt(Addr<MqttLink>),
    /// A sink only sends, so it has no subscribing actor.
    Sink,
}

impl Subscriber {
    /// Starts the actor on `thread`, and the tasks on the calling thread.
    pub(super) fn start(context: Arc<LinkContext>, thread: &LocalThread) -> Self {
        let (LinkContext { link, state, .. }, own) = (&*context, context.clone());
        *state.warnings.lock() = Default::default();
        let actor = if link.mqtt.is_some() {
            state.status.forget_connections_above(0);
            let actor = start_actor(thread, || MqttLink::new(own));
            *state.mqtt.write() = Some(Arc::new(MqttHandle::new(&actor)));
            LinkActor::Mqtt(actor)
        } else if link.sink.is_some() {
            LinkActor::Sink
        } else {
            LinkActor::Link(start_actor(thread, || Replicator::new(own)))
        };
        let mqtt = match &actor {
            LinkActor::Mqtt(actor) => Some(actor.clone().recipient()),
            LinkActor::Link(_) | LinkActor::Sink => None,
        };
        let comparing = link.sink.is_none().then(|| match link.syncs_retained() {
            true => actix::spawn(crate::retained::run(context.clone(), mqtt)),
            false => actix::spawn(crate::retained::unsynced::run(context.clone())),
        });
        let (own, asked) = (context.clone(), actor.clone());
        let confirming = actix::spawn(async move {
            own.state.status.subacks.serve(|all| confirm(&own, &asked, all)).await
        });
        let fetching = (link.retained == RetainedMode::Follow).then(|| {
            let (own, asked) = (context.clone(), actor.clone());
            let fetches =
                fetch::run(context.clone(), async move |all| confirm(&own, &asked, all).await);
            let room = fetch::room::keep(context.clone());
            actix::spawn(async move {
                tokio::join!(fetches, room);
            })
        });
        let notes = crate::region::start(&context);
        Self { context, actor, comparing, confirming, fetching, notes }
    }

    fn tasks(&self) -> impl Iterator<Item = &JoinHandle<()>> {
        self.comparing.iter().chain([&self.confirming]).chain(&self.fetching).chain(&self.notes)
    }

    pub(super) fn retire(&self) {
        self.context.retire();
    }

    /// Stops the actor and its tasks. `next` is the link's new configuration, unless it is deleted or the
    /// node stops.
    pub(super) fn stop(&self, word: ReasonWord, next: Option<&LinkConfig>) {
        self.retire();
        self.tasks().for_each(JoinHandle::abort);
        match &self.actor {
            LinkActor::Sink => {}
            LinkActor::Link(actor) => actor.do_send(replicator::Stop(word)),
            LinkActor::Mqtt(actor) => {
                let is_other = |next: &LinkConfig| !mqtt_link::resumes(&self.context.link, next);
                *self.context.state.mqtt.write() = None;
                actor.do_send(mqtt_link::Stop {
                    ends_session: next.map_or(word == ReasonWord::Disabled, is_other),
                });
            }
        }
    }

    pub(super) fn has_died(&self) -> bool {
        let lives = match &self.actor {
            LinkActor::Link(actor) => actor.connected(),
            LinkActor::Mqtt(actor) => actor.connected(),
            LinkActor::Sink => true,
        };
        !lives || self.tasks().any(JoinHandle::is_finished)
    }

    pub(super) fn replicator(&self) -> Option<&Addr<Replicator>> {
        match &self.actor {
            LinkActor::Link(actor) => Some(actor),
            LinkActor::Mqtt(_) | LinkActor::Sink => None,
        }
    }
}

/// Tells for each subscription whether the remote has its routes, or the link is down.
async fn confirm(
    context: &LinkContext,
    actor: &LinkActor,
    subscriptions: Vec<LocalSubscription>,
) -> Option<Vec<bool>> {
    match actor {
        LinkActor::Link(actor) => actor.send(replicator::Confirm(subscriptions)).await.ok(),
        LinkActor::Sink => None,
        LinkActor::Mqtt(_) => {
            let filters = subscriptions.into_iter().map(|it| it.filter).collect();
            mqtt_link::runner_requests::confirm(context, filters).await
        }
    }
}
