//! Writes one HTTP request to a stream, and reads its response.

use std::io::{self, ErrorKind};

use spanmq_access::http::{Method, Request, Response};
use spanmq_http::Exchange;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

const READ_BYTES: usize = 4_096;

pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// Returns the response, and whether the connection can take another request.
pub(super) async fn exchange(
    stream: &mut dyn Stream,
    origin: &str,
    request: &Request,
) -> io::Result<(Response, bool)> {
    let (method, body) = match request.method {
        Method::Get => ("GET", None),
        Method::Post => ("POST", Some(&request.body[..])),
    };
    let url = format!("{origin}{}", request.target);
    let unsendable = || io::Error::new(ErrorKind::InvalidInput, "the URL or a header is invalid");
    let (mut exchange, bytes) =
        Exchange::start((method, &url), &request.headers, body).ok_or_else(unsendable)?;
    stream.write_all(&bytes).await?;
    stream.flush().await?;
    let mut input = vec![0; READ_BYTES];
    loop {
        let count = match stream.read(&mut input).await {
            // Treat a close without TLS `close_notify` as a normal end, as many servers omit it.
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => 0,
            result => result?,
        };
        if let Some(response) = exchange.receive(&input[..count])? {
            let content_type = response.header("content-type").unwrap_or_default().to_owned();
            let (status, body) = (response.status, response.body);
            return Ok((Response { status, content_type, body }, response.is_reusable));
        }
    }
}
