//! The harness's REST client. It blocks, never retries, and returns the status and body of every
//! response.

use std::io::Read as _;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Context;
use serde_json::Value;

/// The status, body and relevant headers of a REST response.
#[derive(Debug, Clone)]
pub struct RestResponse {
    pub status: u16,
    pub text: String,
    pub etag: Option<String>,
    /// Whether `x-spanmq-stale` was set: the node could not reach the leader and returned its local
    /// state.
    pub stale: bool,
    /// The `Retry-After` header, in seconds.
    pub retry_after: Option<String>,
}

impl RestResponse {
    /// The body as JSON.
    ///
    /// # Errors
    /// When the body is not JSON. The error includes status and body.
    pub fn json(&self) -> anyhow::Result<Value> {
        serde_json::from_str(&self.text).with_context(|| format!("{}: {}", self.status, self.text))
    }

    /// Checks that the status is `status`, and returns the body as JSON.
    ///
    /// # Errors
    /// When the status differs.
    pub fn expect(&self, status: u16) -> anyhow::Result<Value> {
        anyhow::ensure!(
            self.status == status,
            "{} instead of {status}: {}",
            self.status,
            self.text
        );
        if self.text.is_empty() { Ok(Value::Null) } else { self.json() }
    }
}

impl RestResponse {
    /// Checks that the status is `status` and that the body contains `part`.
    ///
    /// # Errors
    /// When the status differs, or the body does not contain `part`.
    pub fn expect_text(&self, status: u16, part: &str) -> anyhow::Result<()> {
        let as_wanted = self.status == status && self.text.contains(part);
        anyhow::ensure!(as_wanted, "{} instead of {status} {part:?}: {}", self.status, self.text);
        Ok(())
    }
}

/// A client for one node's REST API, with fixed credentials.
#[derive(Clone)]
pub struct Rest {
    base: String,
    authorization: String,
    agent: ureq::Agent,
}

impl Rest {
    #[must_use]
    pub fn new(address: SocketAddr, key: &str, secret: &str) -> Self {
        Self::within(address, key, secret, Duration::from_secs(15))
    }

    /// As [`Rest::new`], with `limit` as the timeout of each request.
    #[must_use]
    pub fn within(address: SocketAddr, key: &str, secret: &str, limit: Duration) -> Self {
        let agent = ureq::Agent::config_builder()
            .timeout_global(Some(limit))
            // A node closes a connection after five idle seconds, and a request could cross that.
            .max_idle_age(Duration::from_secs(2))
            .http_status_as_error(false)
            .build();
        Self {
            base: format!("http://{address}/api/v5"),
            authorization: format!("Basic {}", base64(format!("{key}:{secret}").as_bytes())),
            agent: agent.into(),
        }
    }

    /// Logs in as a web UI user, and returns a client for the same node that uses the login token.
    ///
    /// # Errors
    /// When the login is refused or there is no response.
    pub fn login(&self, username: &str, password: &str) -> anyhow::Result<Self> {
        let login = serde_json::json!({ "username": username, "password": password });
        let answer = self.post("/login", &login)?.expect(200)?;
        let token = answer["token"].as_str().context("no token")?;
        Ok(Self { authorization: format!("Bearer {token}"), ..self.clone() })
    }

    /// Sends a request with the given method. GET and DELETE send no body.
    ///
    /// # Errors
    /// As [`Rest::get`].
    pub fn call(&self, method: &str, path: &str, body: &Value) -> anyhow::Result<RestResponse> {
        match method {
            "GET" => self.get(path),
            "DELETE" => self.delete(path),
            "POST" => self.post(path, body),
            "PUT" => self.put(path, body),
            other => anyhow::bail!("unsupported method {other}"),
        }
    }

    /// Reads the first chunk of an endless streaming response.
    ///
    /// # Errors
    /// When the request or the read fails.
    pub fn read_first_chunk(&self, path: &str) -> anyhow::Result<String> {
        let mut piece = vec![0; 4_096];
        let length = self.stream(path)?.read(&mut piece)?;
        Ok(String::from_utf8_lossy(&piece[..length]).into_owned())
    }

    /// Opens a streaming response.
    ///
    /// # Errors
    /// When there is no response.
    pub fn stream(&self, path: &str) -> anyhow::Result<impl std::io::Read + use<>> {
        let request = self.agent.get(format!("{}{path}", self.base));
        let response = request.header("authorization", &self.authorization).call()?;
        Ok(response.into_body().into_reader())
    }

    /// Sends a GET request.
    ///
    /// # Errors
    /// When there is no response. An HTTP error status is returned as `Ok`.
    pub fn get(&self, path: &str) -> anyhow::Result<RestResponse> {
        let url = format!("{}{path}", self.base);
        answer(self.agent.get(url).header("authorization", &self.authorization).call()?)
    }

    /// The names of the nodes that have the active alarm `name`.
    ///
    /// # Errors
    /// When the node does not answer with a list of alarms.
    pub fn nodes_with_alarm(&self, name: &str) -> anyhow::Result<Vec<String>> {
        let alarms: Vec<Value> = serde_json::from_value(self.get("/alarms")?.expect(200)?)?;
        let named = alarms.iter().filter(|it| it["name"] == name);
        Ok(named.filter_map(|it| Some(it["node"].as_str()?.to_owned())).collect())
    }

    /// Sends a DELETE request.
    ///
    /// # Errors
    /// As [`Rest::get`].
    pub fn delete(&self, path: &str) -> anyhow::Result<RestResponse> {
        let url = format!("{}{path}", self.base);
        answer(self.agent.delete(url).header("authorization", &self.authorization).call()?)
    }

    /// Sends a POST request with a JSON body.
    ///
    /// # Errors
    /// As [`Rest::get`].
    pub fn post(&self, path: &str, body: &Value) -> anyhow::Result<RestResponse> {
        let request = self.agent.post(format!("{}{path}", self.base));
        answer(request.header("authorization", &self.authorization).send_json(body)?)
    }

    /// Sends a PUT request with a JSON body.
    ///
    /// # Errors
    /// As [`Rest::get`].
    pub fn put(&self, path: &str, body: &Value) -> anyhow::Result<RestResponse> {
        let request = self.agent.put(format!("{}{path}", self.base));
        answer(request.header("authorization", &self.authorization).send_json(body)?)
    }
}

fn answer(mut response: ureq::http::Response<ureq::Body>) -> anyhow::Result<RestResponse> {
    let header = |name| {
        let value = response.headers().get(name);
        value.and_then(|value| value.to_str().ok()).map(str::to_owned)
    };
    let (etag, retry_after) = (header("etag"), header("retry-after"));
    let status = response.status().as_u16();
    let stale = response.headers().contains_key("x-spanmq-stale");
    Ok(RestResponse {
        status,
        text: String::from_utf8_lossy(&response.body_mut().read_to_vec()?).into_owned(),
        etag,
        stale,
        retry_after,
    })
}

/// Standard base64 with padding (RFC 4648 §4).
fn base64(bytes: &[u8]) -> String {
    use base64::Engine as _;
    base64::engine::general_purpose::STANDARD.encode(bytes)
}
