//! The REST client of the harness: blocking, never retries, keeps status and body of every answer.

use std::io::Read as _;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Context;
use serde_json::Value;

/// Status, body and headers we look at.
#[derive(Debug, Clone)]
pub struct Answer {
    pub status: u16,
    pub text: String,
    pub etag: Option<String>,
    /// The node said that it could not ask the leader, and showed what it has.
    pub stale: bool,
    /// Seconds, for those who are sent away.
    pub retry_after: Option<String>,
}

impl Answer {
    /// The body as JSON.
    ///
    /// # Errors
    /// When it is none, with status and body.
    pub fn json(&self) -> anyhow::Result<Value> {
        serde_json::from_str(&self.text).with_context(|| format!("{}: {}", self.status, self.text))
    }

    /// The body as JSON when the status is `status`.
    ///
    /// # Errors
    /// When the status is another one.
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

impl Answer {
    /// A plain text with this status that contains `part`.
    ///
    /// # Errors
    /// When it is another one.
    pub fn expect_text(&self, status: u16, part: &str) -> anyhow::Result<()> {
        let as_wanted = self.status == status && self.text.contains(part);
        anyhow::ensure!(as_wanted, "{} instead of {status} {part:?}: {}", self.status, self.text);
        Ok(())
    }
}

/// One node's REST API with one key.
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

    /// As [`Rest::new`], with a limit for each answer.
    #[must_use]
    pub fn within(address: SocketAddr, key: &str, secret: &str, limit: Duration) -> Self {
        let agent = ureq::Agent::config_builder()
            .timeout_global(Some(limit))
            .http_status_as_error(false)
            .build();
        Self {
            base: format!("http://{address}/api/v5"),
            authorization: format!("Basic {}", base64(format!("{key}:{secret}").as_bytes())),
            agent: agent.into(),
        }
    }

    /// The same node as a user of the web UI.
    ///
    /// # Errors
    /// When the login is refused or no answer came.
    pub fn login(&self, username: &str, password: &str) -> anyhow::Result<Self> {
        let login = serde_json::json!({ "username": username, "password": password });
        let answer = self.post("/login", &login)?.expect(200)?;
        let token = answer["token"].as_str().context("no token")?;
        Ok(Self { authorization: format!("Bearer {token}"), ..self.clone() })
    }

    /// Any method; GET and DELETE send no body.
    ///
    /// # Errors
    /// As [`Rest::get`].
    pub fn call(&self, method: &str, path: &str, body: &Value) -> anyhow::Result<Answer> {
        match method {
            "GET" => self.get(path),
            "DELETE" => self.delete(path),
            "POST" => self.post(path, body),
            "PUT" => self.put(path, body),
            other => anyhow::bail!("{other} is not in use"),
        }
    }

    /// The first piece of an answer that has no end.
    ///
    /// # Errors
    /// When there is none.
    pub fn first_piece(&self, path: &str) -> anyhow::Result<String> {
        let request = self.agent.get(format!("{}{path}", self.base));
        let response = request.header("authorization", &self.authorization).call()?;
        let mut piece = vec![0; 4_096];
        let length = response.into_body().into_reader().read(&mut piece)?;
        Ok(String::from_utf8_lossy(&piece[..length]).into_owned())
    }

    /// # Errors
    /// When no answer came; an HTTP error status is an answer.
    pub fn get(&self, path: &str) -> anyhow::Result<Answer> {
        let url = format!("{}{path}", self.base);
        answer(self.agent.get(url).header("authorization", &self.authorization).call()?)
    }

    /// # Errors
    /// As [`Rest::get`].
    pub fn delete(&self, path: &str) -> anyhow::Result<Answer> {
        let url = format!("{}{path}", self.base);
        answer(self.agent.delete(url).header("authorization", &self.authorization).call()?)
    }

    /// # Errors
    /// As [`Rest::get`].
    pub fn post(&self, path: &str, body: &Value) -> anyhow::Result<Answer> {
        let request = self.agent.post(format!("{}{path}", self.base));
        answer(request.header("authorization", &self.authorization).send_json(body)?)
    }

    /// # Errors
    /// As [`Rest::get`].
    pub fn put(&self, path: &str, body: &Value) -> anyhow::Result<Answer> {
        let request = self.agent.put(format!("{}{path}", self.base));
        answer(request.header("authorization", &self.authorization).send_json(body)?)
    }
}

fn answer(mut response: ureq::http::Response<ureq::Body>) -> anyhow::Result<Answer> {
    let header = |name| {
        let value = response.headers().get(name);
        value.and_then(|value| value.to_str().ok()).map(str::to_owned)
    };
    let (etag, retry_after) = (header("etag"), header("retry-after"));
    let status = response.status().as_u16();
    let stale = response.headers().contains_key("x-spanmq-stale");
    Ok(Answer { status, text: response.body_mut().read_to_string()?, etag, stale, retry_after })
}

/// Standard base64 with padding (RFC 4648 §4).
fn base64(bytes: &[u8]) -> String {
    use base64::Engine as _;
    base64::engine::general_purpose::STANDARD.encode(bytes)
}
