//! Test clients: HTTP with JSON, and MQTT.

use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use base64::Engine as _;
use serde_json::Value;
use spanmq_test_client::{Client, Connect, Version};

/// An HTTP response.
#[derive(Debug, Clone)]
pub struct RestResponse {
    pub status: u16,
    pub text: String,
    pub headers: Vec<(String, String)>,
}

impl RestResponse {
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap_or_else(|_| panic!("no JSON: {self:?}"))
    }

    pub fn code(&self) -> String {
        self.json()["code"].as_str().unwrap_or_default().to_owned()
    }

    pub fn message(&self) -> String {
        self.json()["message"].as_str().unwrap_or_default().to_owned()
    }

    /// Parses the error's `message` field, which holds JSON text for link validation errors.
    pub fn inner(&self) -> Value {
        serde_json::from_str(&self.message()).unwrap_or_else(|_| panic!("no inner JSON: {self:?}"))
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    #[track_caller]
    pub fn expect(self, status: u16) -> Self {
        assert_eq!(self.status, status, "{self:?}");
        self
    }

    #[track_caller]
    pub fn refused(self, status: u16, code: &str) -> Self {
        let answer = self.expect(status);
        assert_eq!(answer.code(), code, "{answer:?}");
        assert!(!answer.message().is_empty(), "{answer:?}");
        answer
    }
}

/// An HTTP client for one node's API.
#[derive(Clone)]
pub struct Http {
    pub address: SocketAddr,
    authorization: Option<String>,
    agent: ureq::Agent,
}

impl Http {
    pub fn new(address: SocketAddr) -> Self {
        let agent = ureq::Agent::config_builder()
            .timeout_global(Some(Duration::from_secs(30)))
            .http_status_as_error(false)
            .build();
        Self { address, authorization: None, agent: agent.into() }
    }

    pub fn with(&self, authorization: &str) -> Self {
        Self { authorization: Some(authorization.to_owned()), ..self.clone() }
    }

    pub fn basic(&self, key: &str, secret: &str) -> Self {
        let pair = base64::engine::general_purpose::STANDARD.encode(format!("{key}:{secret}"));
        self.with(&format!("Basic {pair}"))
    }

    pub fn bearer(&self, token: &str) -> Self {
        self.with(&format!("Bearer {token}"))
    }

    pub fn get(&self, path: &str) -> RestResponse {
        self.call("GET", path, None, &[])
    }

    pub fn delete(&self, path: &str) -> RestResponse {
        self.call("DELETE", path, None, &[])
    }

    pub fn post(&self, path: &str, body: &Value) -> RestResponse {
        self.send("POST", path, body)
    }

    pub fn put(&self, path: &str, body: &Value) -> RestResponse {
        self.send("PUT", path, body)
    }

    fn send(&self, method: &str, path: &str, body: &Value) -> RestResponse {
        self.call(method, path, Some(body.to_string()), &[("content-type", "application/json")])
    }

    pub fn call(
        &self,
        method: &str,
        path: &str,
        body: Option<String>,
        headers: &[(&str, &str)],
    ) -> RestResponse {
        self.call_full_path(method, &format!("/api/v5{path}"), body, headers)
    }

    /// Sends a request to a full path, without prepending `/api/v5`.
    pub fn call_full_path(
        &self,
        method: &str,
        path: &str,
        body: Option<String>,
        headers: &[(&str, &str)],
    ) -> RestResponse {
        let uri = format!("http://{}{path}", self.address);
        let mut request = ureq::http::Request::builder().method(method).uri(uri);
        if let Some(authorization) = &self.authorization {
            request = request.header("authorization", authorization);
        }
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let answer = self.agent.run(request.body(body.unwrap_or_default()).unwrap());
        let mut answer = answer.unwrap_or_else(|error| panic!("{method} {path}: {error}"));
        let text = |value: &ureq::http::HeaderValue| value.to_str().unwrap_or("").to_owned();
        let headers = answer.headers().iter().map(|(name, v)| (name.to_string(), text(v)));
        let headers = headers.collect();
        let status = answer.status().as_u16();
        let text = String::from_utf8_lossy(&answer.body_mut().read_to_vec().unwrap()).into_owned();
        RestResponse { status, text, headers }
    }
}

/// Connects an MQTT 3.1.1 client with a clean session.
pub fn connect_mqtt(address: SocketAddr, id: &str, username: Option<&str>) -> Client {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    let mut client = Client::over(stream, Version::V311);
    let connect =
        Connect { keep_alive_s: 60, username: username.map(Into::into), ..Connect::new(id) };
    assert_eq!(client.handshake(&connect).unwrap().outcome(), (false, 0));
    client
}
