//! The management API as the command line uses it.

use std::cell::Cell;
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{ConnectProxyConnector, Connector as _, TcpConnector};

use super::field_errors::plain;
use super::https::Https;
use super::remote::{Credentials, RemoteArgs, Target};
use crate::terminal::failure::Failure;
use crate::terminal::out;
use crate::terminal::out::printable;
use crate::terminal::progress::Progress;
use crate::{Exit, trust};

/// Largest answer that is read.
const ANSWER_BYTES_MAX: u64 = 256 * 1_024 * 1_024;
/// What a path segment holds as it is: letters, digits and what RFC 3986 calls unreserved.
const SEGMENT: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
/// Pause between two looks of `--wait`.
const POLL_PERIOD: Duration = Duration::from_millis(250);
/// The least that a change or test of a link is waited for. The node gives the remote up to 10 s, twice
/// for an invitation, and then 5 s to members that are silent.
const LINK_LIMIT: Duration = Duration::from_secs(30);

pub(crate) type Answer = Result<Value, Failure>;

/// One node, asked as one caller.
pub(crate) struct Client {
    agent: ureq::Agent,
    base: String,
    authorization: String,
    timeout: Duration,
    told_stale: Cell<bool>,
}

impl Client {
    /// Whether the node is reached at a loopback address.
    pub(crate) fn is_local(&self) -> bool {
        reach(&self.base).is_ok_and(|way| way.stays_here)
    }

    /// Logs in where the arguments or the context name a user.
    ///
    /// # Errors
    /// Without credentials, with wrong ones, or when nobody answers.
    pub(crate) fn new(args: &RemoteArgs) -> Result<Self, Failure> {
        Self::at(&Target::of(args)?, args.timeout)
    }

    /// The same for changing or testing links.
    ///
    /// # Errors
    /// As [`Client::new`].
    pub(crate) fn for_links(target: &Target, args: &RemoteArgs) -> Result<Self, Failure> {
        Self::at(target, args.timeout.max(LINK_LIMIT))
    }

    /// The same for a cluster that is known already.
    ///
    /// # Errors
    /// As [`Client::new`].
    pub(crate) fn at(target: &Target, timeout: Duration) -> Result<Self, Failure> {
        let base = target.api.trim_end_matches('/');
        let way = reach(base)?;
        if !way.encrypted && !way.stays_here {
            out::warning(None, format!("{base}: credentials travel in clear; use https"));
        }
        let trusted = match way.encrypted {
            true => Some(Arc::new(trust::client_config(target.cacert.as_deref())?)),
            false => None,
        };
        let mut config = ureq::Agent::config_builder()
            .timeout_global(Some(timeout))
            .max_redirects(0)
            .http_status_as_error(false);
        if way.stays_here {
            // To the proxy of `http_proxy`, 127.0.0.1 is another machine.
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
        let mut client = Self { agent, base, authorization, timeout, told_stale: Cell::new(false) };
        client.authorization = client.identify(target)?;
        Ok(client)
    }

    fn identify(&self, target: &Target) -> Result<String, Failure> {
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

    pub(crate) fn get(&self, path: &str) -> Answer {
        let request = self.agent.get(format!("{}{path}", self.base));
        self.answer(request.header("authorization", &self.authorization).call())
    }

    /// With query parameters, escaped; those without a value are left out.
    pub(crate) fn get_query(&self, path: &str, query: &Query<'_>) -> Answer {
        let given = query.iter().filter_map(|(name, value)| Some((*name, (*value)?)));
        let request = self.agent.get(format!("{}{path}", self.base)).query_pairs(given);
        self.answer(request.header("authorization", &self.authorization).call())
    }

    pub(crate) fn put(&self, path: &str, body: &Value) -> Answer {
        let request = self.agent.put(format!("{}{path}", self.base));
        self.answer(request.header("authorization", &self.authorization).send_json(body))
    }

    /// A change of what still has this revision.
    pub(crate) fn put_if(&self, path: &str, body: &Value, revision: u64) -> Answer {
        let request = self.agent.put(format!("{}{path}", self.base));
        let request = request.header("if-match", format!("\"{revision}\""));
        self.answer(request.header("authorization", &self.authorization).send_json(body))
    }

    /// A deletion of what still has this revision.
    pub(crate) fn delete_if(&self, path: &str, revision: u64) -> Answer {
        let request = self.agent.delete(format!("{}{path}", self.base));
        let request = request.header("if-match", format!("\"{revision}\""));
        self.answer(request.header("authorization", &self.authorization).call())
    }

    /// An answer that goes on and on.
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

    /// How far the clock of this node is from ours, to either side.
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
                format!("no answer within {}", humantime::format_duration(self.timeout))
            }
            other => other.to_string(),
        };
        Failure::new(Exit::Unreachable, format!("{}: {what}; is a node running there?", self.base))
    }

    pub(crate) fn post(&self, path: &str, body: &Value) -> Answer {
        let request = self.agent.post(format!("{}{path}", self.base));
        self.answer(request.header("authorization", &self.authorization).send_json(body))
    }

    pub(crate) fn delete(&self, path: &str) -> Answer {
        let request = self.agent.delete(format!("{}{path}", self.base));
        self.answer(request.header("authorization", &self.authorization).call())
    }

    /// Says once that what a node without a majority shows may be old.
    fn tell_stale(&self, response: &ureq::http::Response<ureq::Body>) {
        let header = |name| response.headers().get(name).and_then(|value| value.to_str().ok());
        let (revision, age) = (header("x-spanmq-stale"), header("x-spanmq-stale-seconds"));
        if let (Some(revision), Some(age), false) = (revision, age, self.told_stale.replace(true)) {
            out::warning(
                None,
                format!(
                    "this node sees no majority of its cluster: it shows what it knew {} s ago (revision \
                     {})",
                    printable(age),
                    printable(revision)
                ),
            );
        }
    }

    fn answer(&self, got: Result<ureq::http::Response<ureq::Body>, ureq::Error>) -> Answer {
        let mut response = got.map_err(|error| self.unreachable(&error))?;
        self.tell_stale(&response);
        let status = response.status().as_u16();
        let text = response
            .body_mut()
            .with_config()
            .limit(ANSWER_BYTES_MAX)
            .read_to_string()
            .map_err(|error| self.unreachable(&error))?;
        let body: Value = serde_json::from_str(&text).unwrap_or(Value::Null);
        match status {
            200..300 => Ok(body),
            _ => Err(refusal(status, &body)),
        }
    }
}

fn refusal(status: u16, body: &Value) -> Failure {
    let message = body["message"].as_str().unwrap_or("no reason was given");
    let exit = match status {
        404 => Exit::NotFound,
        _ => Exit::Failed,
    };
    let failure = Failure::new(exit, format!("{} (HTTP {status})", plain(message)));
    Failure { passes: status == 503, status, ..failure }
}

/// How an address is reached.
#[derive(Debug, PartialEq, Eq)]
struct Reach {
    encrypted: bool,
    /// It is one of this machine's own.
    stays_here: bool,
}

fn reach(base: &str) -> Result<Reach, Failure> {
    let Some((scheme @ ("http" | "https"), rest)) = base.split_once("://") else {
        let what = format!(
            "{base}: an address such as http://127.0.0.1:18083 or https://mqtt.example:18084 is needed"
        );
        return Err(Failure::new(Exit::Usage, what));
    };
    let stays_here = is_loopback(rest.split('/').next().unwrap_or_default());
    Ok(Reach { encrypted: scheme == "https", stays_here })
}

/// Whether `HOST[:PORT]` names the machine that dials it.
pub(crate) fn is_loopback(address: &str) -> bool {
    let host = match address.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => address,
    };
    let ip = host.trim_start_matches('[').trim_end_matches(']').parse::<std::net::IpAddr>();
    host == "localhost" || ip.is_ok_and(|ip| ip.is_loopback())
}

/// A name as one segment of a path.
pub(crate) fn segment(name: &str) -> String {
    utf8_percent_encode(name, SEGMENT).to_string()
}

/// Looks again and again, as one caller, until `met` says yes or the time of `--timeout` is over;
/// gives the last look, and whether it was met.
///
/// # Errors
/// What will not pass at once, all else when the time is over.
pub(crate) fn wait_for(
    args: &RemoteArgs,
    look: impl Fn(&Client) -> Answer,
    met: impl Fn(&Value) -> bool,
) -> Result<(Value, bool), Failure> {
    let until = Instant::now() + args.timeout;
    let mut client = None;
    let mut progress = Progress::new();
    loop {
        let looked = match &client {
            Some(client) => look(client),
            None => Client::new(args).and_then(|new| look(client.insert(new))),
        };
        let over = Instant::now() >= until;
        match looked {
            Ok(seen) if over || met(&seen) => {
                let met = met(&seen);
                return Ok((seen, met));
            }
            Err(failure) if over || !failure.passes => return Err(failure),
            seen => progress.tell(|| waiting(&seen, until)),
        }
        sleep(POLL_PERIOD);
    }
}

/// What is seen while it is not yet as wanted.
fn waiting(seen: &Answer, until: Instant) -> String {
    let left = until.saturating_duration_since(Instant::now()).as_secs();
    let seen = match seen {
        Ok(seen) => match (seen["status"].as_str(), seen["nodes"].as_array()) {
            (Some(_), _) => format!("it is {}", spanmq_api_model::LinkSummary::of(seen).status),
            (None, Some(nodes)) => {
                let runs = nodes.iter().filter(|node| node["node_status"] == "running").count();
                format!("{runs} of {} nodes run", nodes.len())
            }
            (None, None) => "not yet".to_owned(),
        },
        Err(failure) => failure.to_string(),
    };
    format!("waiting, for {left} s more: {seen}")
}

/// Query parameters; those without a value are left out.
pub(crate) type Query<'a> = [(&'static str, Option<&'a str>)];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_of_this_machine_count_as_here() {
        let way = |base| reach(base).unwrap();
        for here in ["http://127.0.0.1:18083", "http://localhost", "http://[::1]:18083/x"] {
            assert_eq!(way(here), Reach { encrypted: false, stays_here: true }, "{here}");
        }
        for there in ["http://10.0.0.1:18083", "http://localhost.example", "http://[2001:db8::1]"] {
            assert_eq!(way(there), Reach { encrypted: false, stays_here: false }, "{there}");
        }
        assert_eq!(way("https://h"), Reach { encrypted: true, stays_here: false });
        assert_eq!(way("https://localhost"), Reach { encrypted: true, stays_here: true });
        assert_eq!(reach("h:18083").unwrap_err().exit, Exit::Usage);
    }

    #[test]
    fn a_name_is_one_segment_whatever_it_holds() {
        assert_eq!(segment("a/b c?#%ü"), "a%2Fb%20c%3F%23%25%C3%BC");
        assert_eq!(segment("truck-7_x.y~"), "truck-7_x.y~");
    }
}
