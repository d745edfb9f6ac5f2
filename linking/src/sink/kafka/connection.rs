//! One connection to a Kafka broker, with one request at a time.

use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use ntex_bytes::BytesMut;
use spanmq_link_protocol::config::{KafkaOptions, Sasl, ServerAddress};
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_link_protocol::sink::kafka::{self, Request};

use crate::client::{self, Failed, Login, Stage, Stream, millis};

/// How often a request without a response is checked for progress.
const PROGRESS_PERIOD: Duration = Duration::from_millis(250);

/// The milliseconds that each stage of connecting took.
pub(super) type Stages = Vec<(Stage, u64)>;

/// The settings for opening a connection.
#[derive(Clone)]
pub(super) struct Dialer {
    pub(super) login: Login,
    pub(super) timeout: Duration,
    sasl: Sasl,
    is_idempotent: bool,
}

pub(super) struct Connection {
    pub(super) address: ServerAddress,
    /// DNS, TCP and TLS.
    pub(super) stages: Stages,
    pub(super) answered_at: Instant,
    stream: Stream,
    client_id: String,
    correlation_id: i32,
}

impl Dialer {
    pub(super) fn new(login: Login, options: &KafkaOptions) -> Self {
        let (timeout, is_idempotent) = (options.timeout.as_duration(), options.waits_for_replicas);
        Self { login, timeout, sasl: options.sasl, is_idempotent }
    }

    /// Returns `kept` if it is still open, and otherwise connects and logs in.
    pub(super) async fn connect(
        &self,
        address: ServerAddress,
        kept: Option<Connection>,
    ) -> Result<Connection, Failed> {
        if let Some(connection) = kept.filter(Connection::is_open) {
            return Ok(connection);
        }
        let (stream, stages) = client::dial_address(&self.login, &address).await?;
        let (client_id, began) = (self.login.link.clientid.clone(), Instant::now());
        let mut connection = Connection {
            address,
            stages,
            answered_at: began,
            stream,
            client_id,
            correlation_id: 0,
        };
        match self.log_in(&mut connection).await {
            Ok(()) => Ok(connection),
            Err(reason) => Err(connection.failed(began, reason)),
        }
    }

    async fn log_in(&self, connection: &mut Connection) -> Result<(), Reason> {
        let link = &self.login.link;
        // Read the password for every connection, so that a changed secret file takes effect (C-9).
        let password = link.password.as_ref().map(client::read_secret).transpose()?;
        let versions = connection.ask(&Request::versions(), self.timeout).await?;
        kafka::check_versions(&versions, self.is_idempotent)?;
        let Some(credentials) = link.username.clone().zip(password) else { return Ok(()) };
        let nonce = format!("{:032x}", rand::random::<u128>());
        let (mut exchange, first) = kafka::Login::start(self.sasl, credentials, nonce);
        let mut next = Ok::<_, Reason>(Some(first));
        while let Some(request) = next? {
            let response = connection.ask(&request, self.timeout).await?;
            // Hashing the password for SCRAM is slow, and must not block the other links.
            let hashing = spanmq_host::spawn_blocking(move || (exchange.next(&response), exchange));
            (next, exchange) = hashing.await.map_err(|error| connection.unavailable(error))?;
        }
        Ok(())
    }
}

impl Connection {
    /// Whether the broker has neither closed the idle connection nor sent anything on it.
    fn is_open(&self) -> bool {
        let mut input = BytesMut::new();
        // Read twice, because TLS announces the end in a record of its own.
        (0..2).all(|_| self.stream.read(&mut input).now_or_never().is_none_or(|it| it.is_ok()))
            && input.is_empty()
    }

    /// Sends a request and returns the body of its response. `timeout` runs only while no bytes
    /// move in either direction. After an error, the connection is unusable.
    pub(super) async fn ask(
        &mut self,
        request: &Request,
        timeout: Duration,
    ) -> Result<Vec<u8>, Reason> {
        self.correlation_id = self.correlation_id.wrapping_add(1) & i32::MAX;
        self.stream.write(&[&request.head(self.correlation_id, &self.client_id), request.body()]);
        let (mut moved, mut moved_at, mut input) = (0, Instant::now(), BytesMut::new());
        loop {
            let reading = self.stream.read(&mut input);
            match tokio::time::timeout(PROGRESS_PERIOD.min(timeout), reading).await {
                Ok(Err(reason)) if reason.word == ReasonWord::ConnectionLost => {
                    let detail = reason.detail.as_deref().unwrap_or("closed by the broker");
                    return Err(self.unavailable(detail));
                }
                Ok(read) => read?,
                Err(_) => {}
            }
            if let Some(response) = kafka::response_in(&input, self.correlation_id)? {
                self.stream.count_as_uncompressed(input.len());
                self.answered_at = Instant::now();
                return Ok(response.to_vec());
            }
            let total = self.stream.traffic().acknowledged + input.len() as u64;
            if std::mem::replace(&mut moved, total) < total {
                moved_at = Instant::now();
            } else if moved_at.elapsed() >= timeout {
                return Err(self.unavailable(format_args!("no response within {timeout:.1?}")));
            }
        }
    }

    /// Closes the connection after a failure in an exchange that began at `began`.
    pub(super) fn failed(self, began: Instant, reason: Reason) -> Failed {
        Failed { done: self.stages, stage: Stage::Login, took_ms: millis(began), reason }
    }

    fn unavailable(&self, detail: impl std::fmt::Display) -> Reason {
        Reason::with_detail(ReasonWord::KafkaUnavailable, &format!("{}: {detail}", self.address))
    }
}
