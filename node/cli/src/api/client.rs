//! The command line's HTTP client for the management API.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use spanmq_link_protocol::config::explain_errors;
use ureq::RequestBuilder;
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{ConnectProxyConnector, Connector as _, TcpConnector};

use super::https::Https;
use super::remote::{Credentials, RemoteArgs, Target};
use crate::terminal::failure::Failure;
use crate::terminal::out;
use crate::terminal::out::printable;
use crate::terminal::progress::Progress;
use crate::{Exit, trust};

/// Maximum size of a response body.
const RESPONSE_BYTES_MAX: u64 = 256 * 1_024 * 1_024;
/// Bytes to percent-encode in a path segment: all except the unreserved characters of RFC 3986.
const SEGMENT: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
/// Interval between two polls for `--wait`.
const POLL_PERIOD: Duration = Duration::from_millis(250);
/// Minimum timeout for changing or testing a link. The node waits up to 10 s for the remote (twice
/// for an invitation), and then 5 s for unresponsive members.
const LINK_TIMEOUT_MIN: Duration = Duration::from_secs(30);

pub(crate) type ApiResult = Result<Value, Failure>;

/// An authenticated client for the management API of one node.
pub(crate) struct Client {
    agent: ureq::Agent,
    base: String,
    authorization: String,
    timeout: Duration,
    warned_stale: Cell<bool>,
    /// The nodes that a warning has named as missing.
    warned_missing: RefCell<BTreeSet<String>>,
}

impl Client {
    /// Whether the node is reached at a loopback address.
    pub(crate) fn is_local(&self) -> bool {
        parse_endpoint(&self.base).is_ok_and(|endpoint| endpoint.on_loopback)
    }

    /// Creates a client from the arguments and the context. Logs in if the credentials are a
    /// user's.
    ///
    /// # Errors
    /// If credentials are missing or wrong, or the node is unreachable.
    pub(crate) fn new(args: &RemoteArgs) -> Result<Self, Failure> {
        Self::at(&Target::of(args)?, args.timeout)
    }

    /// Creates a client whose timeout is long enough for changing or testing links.
    ///
    /// # Errors
    /// As [`Client::new`].
    pub(crate) fn for_links(target: &Target, args: &RemoteArgs) -> Result<Self, Failure> {
        Self::at(target, args.timeout.max(LINK_TIMEOUT_MIN))
    }

    /// Creates a client for an already resolved target.
    ///
    /// # Errors
    /// As [`Client::new`].
    pub(crate) fn at(target: &Target, timeout: Duration) -> Result<Self, Failure> {
        let base = target.api.trim_end_matches('/');
        let endpoint = parse_endpoint(base)?;
        if !endpoint.encrypted && !endpoint.on_loopback {
            out::warning(None, format!("{base}: credentials are sent unencrypted; use https"));
        }
        let own = target.client_cert.as_deref().map(|it| (it, target.client_key.as_deref()));
        let trusted = match endpoint.encrypted {
            true => Some(Arc::new(trust::client_config(target.cacert.as_deref(), own)?)),
            false => None,
        };
        let mut config = ureq::Agent::config_builder()
            .timeout_global(Some(timeout))
            .max_redirects(0)
            // A node closes a connection after five idle seconds, and a request could cross that.
            .max_idle_age(Duration::from_secs(2))
            .http_status_as_error(false);
        if endpoint.on_loopback {
            // Bypass `http_proxy`: the proxy would resolve 127.0.0.1 to its own machine.
            config = config.proxy(None);
        }
        let agent = match trusted {
            None => config.build().into(),
            Some(trusted) => {
                let connector = ConnectProxyConnector::default().chain(TcpConnector::default());
                let resolver = DefaultResolver::default();
                ureq::Agent::with_parts(config.build(), connector.chain(Https(trusted)), resolver)
            }
        };
        let base = format!("{base}/api/v5");
        let authorization = String::new();
        let (warned_stale, warned_missing) = Default::default();
        let mut client = Self { agent, base, authorization, timeout, warned_stale, warned_missing };
        client.authorization = client.authenticate(target)?;
        Ok(client)
    }

    fn authenticate(&self, target: &Target) -> Result<String, Failure> {
        match target.credentials.as_ref().ok_or_else(|| Failure::no_credentials(&target.api))? {
            Credentials::Key { key, secret } => {
                let pair = format!("{key}:{}", secret.reveal());
                Ok(format!("Basic {}", STANDARD.encode(pair)))
            }
            Credentials::User { name, password } => {
                let login = json!({ "username": name, "password": password.reveal() });
                let answer = self.post("/login", &login)?;
                Ok(format!("Bearer {}", answer["token"].as_str().unwrap_or_default()))
            }
        }
    }

    pub(crate) fn get(&self, path: &str) -> ApiResult {
        let request = self.agent.get(format!("{}{path}", self.base));
        self.read_response(request.header("authorization", &self.authorization).call())
    }

    /// Sends a GET with escaped query parameters, omitting those without a value.
    pub(crate) fn get_query(&self, path: &str, query: &Query<'_>) -> ApiResult {
        let given = query.iter().filter_map(|(name, value)| Some((*name, (*value)?)));
        let request = self.agent.get(format!("{}{path}", self.base)).query_pairs(given);
        self.read_response(request.header("authorization", &self.authorization).call())
    }

    pub(crate) fn put(&self, path: &str, body: &Value) -> ApiResult {
        self.put_if(path, body, None)
    }

    /// Sends a PUT that succeeds only if the resource still has this revision, if one is given.
    pub(crate) fn put_if(
        &self,
        path: &str,
        body: &Value,
        seen: impl Into<Option<u64>>,
    ) -> ApiResult {
        let request = self.agent.put(format!("{}{path}", self.base));
        self.read_response(self.conditional(request, seen.into()).send_json(body))
    }

    /// Like [`Self::put_if`], for a POST.
    pub(crate) fn post_if(&self, path: &str, body: &Value, seen: Option<u64>) -> ApiResult {
        let request = self.agent.post(format!("{}{path}", self.base));
        self.read_response(self.conditional(request, seen).send_json(body))
    }

    /// Like [`Self::put_if`], for a DELETE.
    pub(crate) fn delete_if(&self, path: &str, seen: impl Into<Option<u64>>) -> ApiResult {
        let request = self.agent.delete(format!("{}{path}", self.base));
        self.read_response(self.conditional(request, seen.into()).call())
    }

    fn conditional<B>(&self, request: RequestBuilder<B>, seen: Option<u64>) -> RequestBuilder<B> {
        let request = request.header("authorization", &self.authorization);
        match seen {
            Some(revision) => request.header("if-match", format!("\"{revision}\"")),
            None => request,
        }
    }

    /// Opens a streaming response, whose body has no time or size limit.
    pub(crate) fn stream(&self, path: &str) -> Result<ureq::BodyReader<'static>, Failure> {
        let request = self.agent.get(format!("{}{path}", self.base));
        let limit = Some(self.timeout);
        let config = request.config().timeout_global(None).timeout_connect(limit);
        let request = config.timeout_recv_response(limit).build();
        let got = request.header("authorization", &self.authorization).call();
        let mut response = got.map_err(|error| self.unreachable(&error))?;
        if response.status().is_success() {
            return Ok(response.into_body().into_with_config().limit(u64::MAX).reader());
        }
        let status = response.status().as_u16();
        let text =
            response.body_mut().read_to_string().map_err(|error| self.unreachable(&error))?;
        Err(refusal(status, &serde_json::from_str(&text).unwrap_or(Value::Null)))
    }

    /// Downloads a file that is not JSON.
    pub(crate) fn download(&self, path: &str) -> Result<Vec<u8>, Failure> {
        let request = self.agent.get(format!("{}{path}", self.base));
        let got = request.header("authorization", &self.authorization).call();
        self.read_bytes(got)
    }

    /// Returns the absolute offset between the node's clock and the local clock.
    pub(crate) fn date(&self) -> Result<Duration, Failure> {
        let began = SystemTime::now();
        let answer = self.agent.get(format!("{}/livez", self.base)).call();
        let answer = answer.map_err(|error| self.unreachable(&error))?;
        let took = began.elapsed().unwrap_or_default();
        let date = answer.headers().get("date").and_then(|date| date.to_str().ok());
        let date = date.and_then(|date| httpdate::parse_http_date(date).ok());
        let theirs = date.ok_or_else(|| Failure::unexpected("/livez"))?;
        let ours = began + took / 2;
        Ok(theirs.duration_since(ours).unwrap_or_else(|earlier| earlier.duration()))
    }

    fn unreachable(&self, error: &ureq::Error) -> Failure {
        let what = match error {
            ureq::Error::Timeout(_) => {
                format!("no response within {}", humantime::format_duration(self.timeout))
            }
            other => other.to_string(),
        };
        let advice = match what.contains("received fatal alert") {
            true => "if the API asks for a certificate, check --client-cert and --client-key",
            false if matches!(error, ureq::Error::Timeout(_)) => {
                "is a node running there? If this was a change, check whether it was made"
            }
            false => "is a node running there?",
        };
        Failure::new(Exit::Unreachable, format!("{}: {what}; {advice}", self.base))
    }

    pub(crate) fn post(&self, path: &str, body: &Value) -> ApiResult {
        self.post_if(path, body, None)
    }

    /// Sends `text` as the only file of a form. `seen` is as for [`Self::put_if`].
    pub(crate) fn upload(&self, path: &str, text: &str, seen: Option<u64>) -> ApiResult {
        let boundary = format!("{:032x}", rand::random::<u128>());
        let form = format!(
            "--{boundary}\r\nContent-Disposition: form-data; name=\"filename\"\r\n\r\n\
             {text}\r\n--{boundary}--\r\n"
        );
        let request = self.agent.post(format!("{}{path}", self.base));
        let request = request.content_type(format!("multipart/form-data; boundary={boundary}"));
        self.read_response(self.conditional(request, seen).send(form))
    }

    pub(crate) fn delete(&self, path: &str) -> ApiResult {
        self.delete_if(path, None)
    }

    /// Warns, at most once, that a node without a quorum may return stale data.
    fn warn_if_stale(&self, response: &ureq::http::Response<ureq::Body>) {
        let header = |name| response.headers().get(name).and_then(|value| value.to_str().ok());
        let (revision, age) = (header("x-spanmq-stale"), header("x-spanmq-stale-seconds"));
        if let (Some(revision), Some(age)) = (revision, age)
            && !self.warned_stale.replace(true)
        {
            out::warning(
                None,
                format!(
                    "this node cannot reach a majority of its cluster, or the leader's disk is full or \
                     slow; its data is from {} s ago (revision {})",
                    printable(age),
                    printable(revision)
                ),
            );
        }
    }

    /// Warns, once for each node, that a response does not cover it.
    fn warn_if_partial(&self, response: &ureq::http::Response<ureq::Body>) {
        let nodes = response.headers().get("x-spanmq-unreachable").and_then(|it| it.to_str().ok());
        for node in nodes.unwrap_or_default().split_terminator(',').map(printable) {
            if self.warned_missing.borrow_mut().insert(node.clone()) {
                out::warning(None, format!("node {node} does not answer; its part is missing"));
            }
        }
    }

    fn read_response(
        &self,
        got: Result<ureq::http::Response<ureq::Body>, ureq::Error>,
    ) -> ApiResult {
        Ok(serde_json::from_slice(&self.read_bytes(got)?).unwrap_or(Value::Null))
    }

    fn read_bytes(
        &self,
        got: Result<ureq::http::Response<ureq::Body>, ureq::Error>,
    ) -> Result<Vec<u8>, Failure> {
        let mut response = got.map_err(|error| self.unreachable(&error))?;
        self.warn_if_stale(&response);
        self.warn_if_partial(&response);
        let status = response.status().as_u16();
        let body = response
            .body_mut()
            .with_config()
            .limit(RESPONSE_BYTES_MAX)
            .read_to_vec()
            .map_err(|error| self.unreachable(&error))?;
        match status {
            200..300 => Ok(body),
            _ => Err(refusal(status, &serde_json::from_slice(&body).unwrap_or(Value::Null))),
        }
    }
}

fn refusal(status: u16, body: &Value) -> Failure {
    let message = body["message"].as_str().unwrap_or("no reason was given");
    let exit = match status {
        404 => Exit::NotFound,
        _ => Exit::Failed,
    };
    let what = format!("{} (HTTP {status})", explain_errors(message));
    let failure = Failure::new(exit, what);
    Failure { is_transient: status == 503, status, ..failure }
}

/// Whether an API URL uses TLS, and whether it points to this machine.
#[derive(Debug, PartialEq, Eq)]
struct Endpoint {
    encrypted: bool,
    /// Whether the host is a loopback address.
    on_loopback: bool,
}

fn parse_endpoint(base: &str) -> Result<Endpoint, Failure> {
    let Some((scheme @ ("http" | "https"), rest)) = base.split_once("://") else {
        let what = format!(
            "{base}: a URL such as http://127.0.0.1:18083 or https://mqtt.example:18084 is needed"
        );
        return Err(Failure::new(Exit::Usage, what));
    };
    let on_loopback = is_loopback(rest.split('/').next().unwrap_or_default());
    Ok(Endpoint { encrypted: scheme == "https", on_loopback })
}

/// Whether `HOST[:PORT]` is a loopback address or `localhost`.
pub(crate) fn is_loopback(address: &str) -> bool {
    let host = match address.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => address,
    };
    let ip = host.trim_start_matches('[').trim_end_matches(']').parse::<std::net::IpAddr>();
    host == "localhost" || ip.is_ok_and(|ip| ip.is_loopback())
}

/// Percent-encodes a name for use as one URL path segment.
pub(crate) fn segment(name: &str) -> String {
    utf8_percent_encode(name, SEGMENT).to_string()
}

/// Adds the parameter for `--exact`, by which the node accepts a name with surrounding spaces.
pub(crate) fn with_exact(path: &str, is_exact: bool) -> String {
    format!("{path}{}", if is_exact { "?exact=true" } else { "" })
}

/// Polls with one client until `met` returns true or `--timeout` expires. Returns the last response
/// and whether it met the condition.
///
/// # Errors
/// A permanent error is returned at once, a transient one only after the timeout.
pub(crate) fn wait_for(
    args: &RemoteArgs,
    poll: impl Fn(&Client) -> ApiResult,
    met: impl Fn(&Value) -> bool,
) -> Result<(Value, bool), Failure> {
    let until = Instant::now() + args.timeout;
    let mut client = None;
    let mut progress = Progress::new();
    loop {
        let polled = match &client {
            Some(client) => poll(client),
            None => Client::new(args).and_then(|new| poll(client.insert(new))),
        };
        let over = Instant::now() >= until;
        match polled {
            Ok(seen) if over || met(&seen) => {
                let met = met(&seen);
                return Ok((seen, met));
            }
            Err(failure) if over || !failure.is_transient => return Err(failure),
            seen => progress.update(|| waiting(&seen, until)),
        }
        sleep(POLL_PERIOD);
    }
}

/// The progress line that is shown while the condition is not met yet.
fn waiting(seen: &ApiResult, until: Instant) -> String {
    let left = until.saturating_duration_since(Instant::now()).as_secs();
    let seen = match seen {
        Ok(seen) => match (seen["status"].as_str(), seen["nodes"].as_array()) {
            (Some(_), _) => {
                format!("the link is {}", spanmq_api_model::LinkSummary::of(seen).status)
            }
            (None, Some(nodes)) => {
                let runs = nodes.iter().filter(|node| node["node_status"] == "running").count();
                format!("{runs} of {} nodes are running", nodes.len())
            }
            (None, None) => "the condition is not met yet".to_owned(),
        },
        Err(failure) => failure.to_string(),
    };
    format!("waiting up to {left} s more: {seen}")
}

/// Query parameters; those without a value are left out.
pub(crate) type Query<'a> = [(&'static str, Option<&'a str>)];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_addresses_count_as_local() {
        let endpoint = |base| parse_endpoint(base).unwrap();
        for here in ["http://127.0.0.1:18083", "http://localhost", "http://[::1]:18083/x"] {
            assert_eq!(endpoint(here), Endpoint { encrypted: false, on_loopback: true }, "{here}");
        }
        for there in ["http://10.0.0.1:18083", "http://localhost.example", "http://[2001:db8::1]"] {
            assert_eq!(
                endpoint(there),
                Endpoint { encrypted: false, on_loopback: false },
                "{there}"
            );
        }
        assert_eq!(endpoint("https://h"), Endpoint { encrypted: true, on_loopback: false });
        assert_eq!(endpoint("https://localhost"), Endpoint { encrypted: true, on_loopback: true });
        assert_eq!(parse_endpoint("h:18083").unwrap_err().exit, Exit::Usage);
    }

    #[test]
    fn segment_escapes_reserved_characters() {
        assert_eq!(segment("a/b c?#%ü"), "a%2Fb%20c%3F%23%25%C3%BC");
        assert_eq!(segment("truck-7_x.y~"), "truck-7_x.y~");
    }
}
