//! The requests that the actor of an MQTT link answers, and a handle for sending them.

use actix::{Actor, Addr, Context, Handler, Message, Recipient};
use spanmq_link_protocol::mqtt::{Offer, Receipt};

/// Passes a node's outbound messages to the link's actor. Yields `None` if another node runs it.
#[derive(Message)]
#[rtype(result = "Option<Receipt>")]
pub(crate) struct Exchange(pub(crate) Offer);

/// Asks, for each local filter, whether its SUBACK may be sent: the link has subscribed at the
/// remote, or cannot do so.
#[derive(Message)]
#[rtype(result = "Vec<bool>")]
pub(crate) struct Confirm(pub(crate) Vec<String>);

/// A handle to the actor of an MQTT link on this node.
pub(crate) struct MqttHandle {
    exchange: Recipient<Exchange>,
    confirm: Recipient<Confirm>,
}

impl MqttHandle {
    pub(crate) fn new<A>(actor: &Addr<A>) -> Self
    where
        A: Actor<Context = Context<A>> + Handler<Exchange> + Handler<Confirm>,
    {
        Self { exchange: actor.clone().recipient(), confirm: actor.clone().recipient() }
    }

    /// Sends an [`Exchange`]. Returns `None` if the actor has stopped or another node runs the
    /// link.
    pub(crate) async fn exchange(&self, offer: Offer) -> Option<Receipt> {
        self.exchange.send(Exchange(offer)).await.ok().flatten()
    }

    /// Sends a [`Confirm`]. Returns `None` if the actor has stopped.
    pub(crate) async fn confirm(&self, filters: Vec<String>) -> Option<Vec<bool>> {
        self.confirm.send(Confirm(filters)).await.ok()
    }
}
