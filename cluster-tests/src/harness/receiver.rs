//! A mock HTTP server that records requests and sends the responses that the test defines.

use std::collections::HashMap;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use anyhow::{Result, ensure};
use serde_json::Value;

use super::eventually;
use super::links::SETTLE;

#[derive(Debug, Clone)]
pub struct Request {
    /// The method and target from the request line.
    pub line: String,
    /// The headers, keyed by lower-case name.
    pub headers: HashMap<String, String>,
    pub body: Vec<u8>,
    pub at: Instant,
    /// Whether the response had a 2xx status.
    pub is_accepted: bool,
}

impl Request {
    /// The body as JSON, or `Null` if it is not valid JSON.
    #[must_use]
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }
}

/// A complete HTTP response without a body. `status` may be followed by header lines.
#[must_use]
pub fn response(status: &str) -> Option<String> {
    Some(format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\n\r\n"))
}

/// Returns the raw response to a request, or `None` to close the connection.
type Responder = Box<dyn FnMut(&Request) -> Option<String> + Send>;

struct State {
    answer: Responder,
    requests: Vec<Request>,
}

#[derive(Clone)]
pub struct Receiver {
    pub address: SocketAddr,
    state: Arc<Mutex<State>>,
}

impl Receiver {
    /// Starts the server, which initially responds to every request with 200.
    ///
    /// # Errors
    /// When no port can be bound.
    pub fn start() -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let state = State { answer: Box::new(|_| response("200 OK")), requests: Vec::new() };
        let receiver = Self { address: listener.local_addr()?, state: Arc::new(state.into()) };
        let serving = receiver.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let receiver = serving.clone();
                std::thread::spawn(move || receiver.serve(&stream));
            }
        });
        Ok(receiver)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn answer(&self, answer: impl FnMut(&Request) -> Option<String> + Send + 'static) {
        self.state().answer = Box::new(answer);
    }

    #[must_use]
    pub fn requests(&self) -> Vec<Request> {
        self.state().requests.clone()
    }

    /// Removes the recorded requests and returns them.
    #[must_use]
    pub fn take_requests(&self) -> Vec<Request> {
        std::mem::take(&mut self.state().requests)
    }

    /// Waits until at least `count` requests have been accepted, and returns all accepted requests.
    ///
    /// # Errors
    /// When fewer requests are accepted before the timeout.
    pub fn accepted(&self, count: usize) -> Result<Vec<Request>> {
        eventually(SETTLE, || {
            let accepted = Vec::from_iter(self.requests().into_iter().filter(|it| it.is_accepted));
            ensure!(
                accepted.len() >= count,
                "{} of {count} requests were accepted",
                accepted.len()
            );
            Ok(accepted)
        })
    }

    fn serve(&self, mut stream: &TcpStream) -> io::Result<()> {
        let mut input = BufReader::new(stream);
        loop {
            let mut head =
                input.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty());
            let Some(line) = head.next() else { return Ok(()) };
            let header = |line: String| {
                line.split_once(": ").map(|(name, value)| (name.to_lowercase(), value.to_owned()))
            };
            let headers: HashMap<_, _> = head.filter_map(header).collect();
            let mut body =
                vec![0; headers.get("content-length").and_then(|it| it.parse().ok()).unwrap_or(0)];
            input.read_exact(&mut body)?;
            let line = line.rsplit_once(' ').map_or("", |(line, _)| line).to_owned();
            let mut request =
                Request { line, headers, body, at: Instant::now(), is_accepted: false };
            let mut state = self.state();
            let answer = (state.answer)(&request);
            request.is_accepted = answer.as_ref().is_some_and(|it| it.starts_with("HTTP/1.1 2"));
            state.requests.push(request);
            drop(state);
            let Some(answer) = answer else { return Ok(()) };
            stream.write_all(answer.as_bytes())?;
        }
    }
}
