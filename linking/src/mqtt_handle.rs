//! The requests that the actor of an MQTT link answers, and a handle for sending them.

use actix::{Actor, Addr, Context, Handler, Message, Recipient};
use spanmq_link_protocol::mqtt::{Offer, Receipt};

/// Passes a batch of one node's buffered messages to the actor that holds the link's connection.
/// The reply is `None` if that connection is on another node.
#[derive(Message)]
#[rtype(result = "Option<Receipt>")]
pub(crate) struct Exchange(pub(crate) Offer);

/// Asks, for each filter that a local client subscribes to, whether the client may get its SUBACK.
/// It may once the link has subscribed to the filter at the remote, or is unable to.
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
