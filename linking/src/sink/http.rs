//! Sends requests over one HTTP/1.1 connection, one at a time.

use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use ntex_bytes::BytesMut;
use spanmq_http::{Exchange, Response};
use spanmq_link_protocol::config::HttpOptions;
use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_link_protocol::sink::{Event, HttpCredentials, HttpRequest, HttpResponse, Verdict};

use super::IDLE_MAX;
use crate::client::{self, Login, Stage, Stream, millis};
use crate::probe::ProbeReport;

/// How often a request without a response is checked for progress.
const PROGRESS_PERIOD: Duration = Duration::from_millis(250);
/// Secret files are re-read after this long, and after each failure.
const CREDENTIALS_AGE_MAX: Duration = Duration::from_secs(10);

pub(super) struct HttpSender {
    login: Login,
    http: HttpOptions,
    credentials: Option<(HttpCredentials, Instant)>,
    /// A connection kept for reuse after a response. One that was never used is not kept, because
    /// it would block a single-threaded server.
    idle: Option<Stream>,
    answered_at: Instant,
}

impl HttpSender {
    pub(super) fn new(login: Login, http: HttpOptions) -> Self {
        Self { login, http, credentials: None, idle: None, answered_at: Instant::now() }
    }

    fn read_credentials(&self) -> Result<HttpCredentials, Reason> {
        HttpCredentials::read(&self.login.link, &self.http, client::read_secret)
    }

    pub(super) fn close_idle(&mut self) -> Option<Instant> {
        self.idle.take_if(|_| self.answered_at.elapsed() >= IDLE_MAX);
        self.idle.as_ref().map(|_| self.answered_at + IDLE_MAX)
    }

    /// Checks the credentials and that the receiver is reachable. Also closes the idle connection,
    /// which a firewall may have dropped.
    pub(super) async fn check(&mut self) -> Result<(), Reason> {
        self.idle = None;
        self.read_credentials()?;
        client::dial(&self.login).await.map(drop).map_err(|failed| failed.reason)
    }

    pub(super) async fn send(
        &mut self,
        events: &[Event<'_>],
    ) -> Result<(Vec<Verdict>, usize), Reason> {
        let (credentials, read_at) = match self.credentials.take() {
            Some(known) if known.1.elapsed() < CREDENTIALS_AGE_MAX => known,
            _ => (self.read_credentials()?, Instant::now()),
        };
        let mut request = HttpRequest::new(&self.http, &credentials);
        request.reserve(events);
        let added: Vec<_> = events.iter().map(|event| request.add(*event)).collect();
        let (mut verdict, mut bytes) = (Verdict::Delivered, 0);
        if let Some(body) = request.finish(&credentials, now_s()) {
            let (body, idle) = (self.http.has_body().then_some(&body[..]), self.idle.take());
            let (stream, response, written) = self.ask(idle, &request, body).await?;
            (verdict, bytes) = (judge(&response), written);
            // Keep the connection for reuse only if the request succeeded, because a server may
            // refuse a request without reading all of it.
            self.idle = (response.is_reusable && verdict == Verdict::Delivered).then_some(stream);
            self.answered_at = Instant::now();
        }
        self.credentials =
            (!matches!(verdict, Verdict::Failed(..))).then_some((credentials, read_at));
        let verdicts = added
            .into_iter()
            .map(|added| added.map_or_else(Verdict::Unsendable, |()| verdict.clone()));
        Ok((verdicts.collect(), bytes))
    }

    async fn ask(
        &self,
        idle: Option<Stream>,
        request: &HttpRequest<'_>,
        body: Option<&[u8]>,
    ) -> Result<(Stream, Response, usize), Reason> {
        let (method, timeout) = (self.http.method, self.http.timeout.as_duration());
        if let Some(stream) = idle.filter(is_quiet) {
            match exchange(&stream, method, request, body, timeout).await {
                // Retry on a new connection: the server may close an idle one just as it is reused.
                Err(reason) if reason.word == ReasonWord::ConnectionLost => {}
                result => return result.map(|(response, written)| (stream, response, written)),
            }
        }
        let (stream, _) = client::dial(&self.login).await.map_err(|failed| failed.reason)?;
        let (response, written) = exchange(&stream, method, request, body, timeout).await?;
        Ok((stream, response, written))
    }

    /// Tests the receiver with an OPTIONS request. Many receivers refuse that method but accept
    /// messages, so an error status is at most a warning.
    pub(super) async fn probe(&self) -> ProbeReport {
        let (stream, done) = match client::dial(&self.login).await {
            Ok(dialled) => dialled,
            Err(failed) => return failed.into(),
        };
        let (mut report, began) = (ProbeReport { done, ..ProbeReport::default() }, Instant::now());
        let asking = async {
            let request = HttpRequest::new(&self.http, &self.read_credentials()?);
            let timeout = self.http.timeout.as_duration().min(self.login.time_left());
            let (response, _) = exchange(&stream, "OPTIONS", &request, None, timeout).await?;
            match judge(&response) {
                Verdict::Failed(Reason { word, detail }, _)
                    if ![405, 501].contains(&response.status) =>
                {
                    let detail = format!("{}, for an OPTIONS request", detail.unwrap_or_default());
                    Ok(Some(Reason::of_this_node(word, &detail)))
                }
                Verdict::Refused(_) if response.status == 400 => {
                    let detail = "status 400, for an OPTIONS request";
                    Ok(Some(Reason::of_this_node(ReasonWord::MessageRefused, detail)))
                }
                _ => Ok(None),
            }
        };
        match asking.await {
            Ok(warning) => {
                report.done.push((Stage::Request, millis(began)));
                report.warnings.extend(warning);
            }
            Err(reason) => report.failed = Some((Stage::Request, millis(began), reason)),
        }
        report
    }
}

fn now_s() -> u64 {
    spanmq_clock::wall_ms() / 1_000
}

/// Whether an idle connection is still open and has no stray input, which would be mistaken for the
/// next response.
fn is_quiet(stream: &Stream) -> bool {
    let mut input = BytesMut::new();
    stream.read(&mut input).now_or_never().is_none_or(|read| read.is_ok()) && input.is_empty()
}

fn judge(response: &Response) -> Verdict {
    let answer = HttpResponse {
        status: response.status,
        retry_after: response.header("retry-after"),
        location: response.header("location"),
        body: &response.body,
    };
    answer.verdict(now_s())
}

/// Sends a request, and returns the response and the request's size in bytes. A response is
/// returned even if only its status arrives and its body does not.
async fn exchange(
    stream: &Stream,
    method: &str,
    request: &HttpRequest<'_>,
    body: Option<&[u8]>,
    timeout: Duration,
) -> Result<(Response, usize), Reason> {
    let (mut exchange, bytes) = Exchange::start((method, &request.url), &request.headers, body)
        .ok_or_else(|| {
            Reason::with_detail(ReasonWord::HttpWrongTarget, "the URL or a header is invalid")
        })?;
    let (mut acknowledged, mut moved_at, mut input) = (0, Instant::now(), BytesMut::new());
    stream.write(&[&bytes]);
    let failure = loop {
        let read = tokio::time::timeout(PROGRESS_PERIOD, stream.read(&mut input)).await;
        let received = match &read {
            Ok(Ok(())) if input.is_empty() => Ok(None),
            Ok(_) => exchange.receive(&input),
            Err(_) => Ok(None),
        };
        stream.count_as_uncompressed(input.len());
        input.clear();
        match (received, read) {
            (Ok(Some(response)), _) => return Ok((response, bytes.len())),
            (_, Ok(Err(reason))) => break reason,
            (Err(_), _) => break ReasonWord::NotHttp.into(),
            _ => {}
        }
        let now = stream.traffic().acknowledged;
        if std::mem::replace(&mut acknowledged, now) < now {
            moved_at = Instant::now();
        } else if moved_at.elapsed() >= timeout {
            break Reason::with_detail(
                ReasonWord::RequestTimeout,
                &format!("no response within {timeout:.1?}"),
            );
        }
    };
    exchange.take_partial().map(|response| (response, bytes.len())).ok_or(failure)
}
