//! The common interface of the HTTP and Kafka senders.

use std::time::Instant;

use spanmq_link_protocol::config::{Receiver, Sink};
use spanmq_link_protocol::reason::Reason;
use spanmq_link_protocol::sink::{Event, Verdict};

use super::http::HttpSender;
use super::kafka::KafkaSender;
use crate::client::Login;
use crate::probe::ProbeReport;

pub(super) enum Sender {
    Http(Box<HttpSender>),
    Kafka(Box<KafkaSender>),
}

impl Sender {
    pub(super) fn new(login: Login, sink: &Sink) -> Self {
        match &sink.receiver {
            Receiver::Http(http) => Self::Http(HttpSender::new(login, http.clone()).into()),
            Receiver::Kafka(kafka) => Self::Kafka(KafkaSender::new(login, kafka.clone()).into()),
        }
    }

    pub(super) fn bytes_max(&self) -> usize {
        match self {
            Self::Http(_) => usize::MAX,
            Self::Kafka(kafka) => kafka.bytes_max(),
        }
    }

    /// Ends the pauses that the protocol keeps by itself.
    pub(super) fn end_pauses(&mut self) {
        if let Self::Kafka(kafka) = self {
            kafka.end_pauses();
        }
    }

    /// Closes the connections that were not used for [`super::IDLE_MAX`]. Returns when the next one is due.
    pub(super) fn close_idle(&mut self) -> Option<Instant> {
        match self {
            Self::Http(http) => http.close_idle(),
            Self::Kafka(kafka) => kafka.close_idle(),
        }
    }

    /// Checks that the receiver is reachable, without sending a message.
    pub(super) async fn check(&mut self) -> Result<(), Reason> {
        match self {
            Self::Http(http) => http.check().await,
            Self::Kafka(kafka) => kafka.check().await,
        }
    }

    /// Sends as many events as fit in one batch to the HTTP or Kafka receiver. Returns the delivery
    /// result of each event in that batch, and the number of bytes sent.
    pub(super) async fn send(&mut self, events: &[Event<'_>]) -> (Vec<Verdict>, usize) {
        let sent = match self {
            Self::Http(http) => http.send(events).await,
            Self::Kafka(kafka) => kafka.send(events).await,
        };
        sent.unwrap_or_else(|reason| (vec![Verdict::Failed(reason, None); events.len()], 0))
    }

    pub(super) async fn probe(&self) -> ProbeReport {
        match self {
            Self::Http(http) => http.probe().await,
            Self::Kafka(kafka) => kafka.probe().await,
        }
    }
}
