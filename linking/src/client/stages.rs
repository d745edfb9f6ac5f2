//! The steps of opening a connection, each with its own reason when it fails (W-5, C-14).

use std::time::Instant;

use spanmq_link_protocol::reason::Reason;

/// The steps of a connection attempt, as reported by the link test.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, strum::IntoStaticStr)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Stage {
    /// Resolving the server's host name.
    Dns,
    /// Opening the TCP connection.
    Tcp,
    /// The TLS handshake.
    Tls,
    /// The upgrade to WebSocket.
    Websocket,
    /// Sending CONNECT and waiting for CONNACK.
    Connack,
    /// Subscribing to the response topic, or to an MQTT link's filters (only in a link test).
    Suback,
    /// The link protocol handshake (only in a link test).
    Handshake,
    /// Sending a request to an HTTP receiver and waiting for its response.
    Request,
    /// The initial exchange with Kafka, including SASL if the link has a user name.
    Login,
    /// Looking up the partitions of a Kafka topic.
    Topic,
}

impl Stage {
    /// The step's name in REST responses.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// A failed connection attempt.
pub(crate) struct Failed {
    /// Milliseconds that each earlier step took.
    pub(crate) done: Vec<(Stage, u64)>,
    /// The step that failed. `took_ms` is its duration.
    pub(crate) stage: Stage,
    pub(crate) took_ms: u64,
    pub(crate) reason: Reason,
}

pub(super) struct Steps {
    stage: Stage,
    since: Instant,
    pub(super) done: Vec<(Stage, u64)>,
}

impl Steps {
    pub(super) fn new() -> Self {
        Self { stage: Stage::Dns, since: Instant::now(), done: Vec::new() }
    }

    pub(super) fn next(&mut self, stage: Stage) {
        self.finish();
        self.stage = stage;
    }

    pub(super) fn finish(&mut self) {
        self.done.push((self.stage, millis(self.since)));
        self.since = Instant::now();
    }

    pub(super) fn failed(self, reason: Reason) -> Failed {
        Failed { took_ms: millis(self.since), stage: self.stage, done: self.done, reason }
    }
}

pub(crate) fn millis(since: Instant) -> u64 {
    u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX)
}
