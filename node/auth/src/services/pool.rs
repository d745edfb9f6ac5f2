//! Keep-alive connections to one server. The caller limits how many are in use.

use std::io;
use std::task::{Context, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use rustls_pki_types::ServerName;
use spanmq_access::http::{Request, Response};
use spanmq_clock::Instant;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::exchange::{Stream, exchange};

/// Maximum idle time of a reusable connection, because firewalls drop idle ones silently.
const IDLE_MAX: Duration = Duration::from_secs(10);

pub(super) struct Pool {
    pub(super) origin: String,
    pub(super) address: (String, u16),
    pub(super) tls: Option<(TlsConnector, ServerName<'static>)>,
    pub(super) connect_timeout: Duration,
    pub(super) request_timeout: Duration,
    pub(super) idle: Mutex<Vec<(Box<dyn Stream>, Instant)>>,
}

impl Pool {
    pub(super) async fn send(&self, request: &Request) -> io::Result<Response> {
        let sending = async {
            if let Some(stream) = self.reuse() {
                match self.send_on(stream, request).await {
                    // The server closed the idle connection meanwhile, so retry on a new one.
                    Err(error) if is_closed(&error) => {}
                    result => return result,
                }
            }
            let stream = within(self.connect_timeout, "connect_timeout", self.connect()).await?;
            self.send_on(stream, request).await
        };
        within(self.request_timeout, "request_timeout", sending).await
    }

    fn reuse(&self) -> Option<Box<dyn Stream>> {
        let mut idle = self.idle.lock();
        idle.retain(|(_, since)| since.elapsed() < IDLE_MAX);
        // Discard connections with unread bytes, which could be mistaken for the next response.
        std::iter::from_fn(|| idle.pop()).find_map(|(mut stream, _)| {
            let mut context = Context::from_waker(Waker::noop());
            let is_quiet = std::pin::pin!(stream.read_u8()).poll(&mut context).is_pending();
            is_quiet.then_some(stream)
        })
    }

    async fn send_on(
        &self,
        mut stream: Box<dyn Stream>,
        request: &Request,
    ) -> io::Result<Response> {
        let (response, is_reusable) = exchange(&mut *stream, &self.origin, request).await?;
        if is_reusable {
            self.idle.lock().push((stream, Instant::now()));
        }
        Ok(response)
    }

    async fn connect(&self) -> io::Result<Box<dyn Stream>> {
        let stream = TcpStream::connect(&self.address).await?;
        stream.set_nodelay(true)?;
        let Some((connector, name)) = &self.tls else { return Ok(Box::new(stream)) };
        let stream = connector.connect(name.clone(), stream).await.map_err(|error| {
            let why =
                error.get_ref().and_then(|inner| inner.downcast_ref()).map(spanmq_tls::explain);
            io::Error::other(format!("TLS: {}", why.unwrap_or_else(|| error.to_string())))
        })?;
        Ok(Box::new(stream))
    }
}

fn is_closed(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionAborted | ConnectionReset | UnexpectedEof)
}

async fn within<T>(
    limit: Duration,
    key: &str,
    work: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let late =
        |_| io::Error::new(io::ErrorKind::TimedOut, format!("timed out after {limit:?} ({key})"));
    tokio::time::timeout(limit, work).await.map_err(late)?
}
