//! The steps of opening a connection, each with its own reason when it fails (W-5, C-14).

use std::time::Instant;

use spanmq_link_protocol::reason::Reason;

/// Steps of an attempt, as the connection test shows them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, strum::IntoStaticStr)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Stage {
    /// The name of the server.
    Dns,
    /// The connection.
    Tcp,
    /// Its encryption.
    Tls,
    /// The upgrade to WebSocket.
    Websocket,
    /// The login.
    Connack,
    /// The subscription to the answers (only in a test of the link).
    Suback,
    /// The answer to a handshake (only in a test of the link).
    Handshake,
    /// The answer of an HTTP receiver.
    Request,
    /// The first answers of Kafka, with SASL if the link has a user.
    Login,
    /// The partitions of a Kafka topic.
    Topic,
}

impl Stage {
    /// Its name in answers.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// An attempt that did not get through.
pub(crate) struct Failed {
    /// Milliseconds that each earlier step took.
    pub(crate) done: Vec<(Stage, u64)>,
    /// Where it ended, and after how many milliseconds.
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
