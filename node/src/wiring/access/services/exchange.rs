//! One HTTP/1.1 request and its response: `ureq-proto` speaks the protocol, this moves the bytes.
//! The library's error texts are dropped, because they can quote headers.

use std::io::{self, ErrorKind};

use spanmq_access::http::{Method, Request, Response};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use ureq_proto::client::state::{RecvBody, RecvResponse};
use ureq_proto::client::{Call, RecvBodyResult, RecvResponseResult, SendRequestResult};
use ureq_proto::{BodyMode, http};

/// Of head and body together.
const RESPONSE_BYTES_MAX: usize = 1 << 20;
const READ_BYTES: usize = 4_096;
/// Configured headers that would break the framing.
const FRAMING: [&str; 3] = ["content-length", "transfer-encoding", "expect"];

pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// Returns the response, and whether the connection can take another request.
pub(super) async fn exchange(
    stream: &mut dyn Stream,
    origin: &str,
    request: &Request,
) -> io::Result<(Response, bool)> {
    let unsendable = || io::Error::new(ErrorKind::InvalidInput, "the URL or a header is invalid");
    let (bytes, mut call) = encode(origin, request).ok_or_else(unsendable)?;
    stream.write_all(&bytes).await?;
    stream.flush().await?;
    let mut input = Input { stream, bytes: Vec::new(), used: 0 };
    let head = loop {
        let (used, head) = call.try_response(input.rest(), false).map_err(|_| not_http())?;
        input.used += used;
        match head {
            Some(head) if call.can_proceed() => break head,
            _ if used == 0 => input.read_more().await?,
            _ => {}
        }
    };
    let (body, stays_open) = match call.proceed().ok_or_else(not_http)? {
        RecvResponseResult::RecvBody(call) => input.body(call).await?,
        RecvResponseResult::Cleanup(call) => (Vec::new(), !call.must_close_connection()),
        RecvResponseResult::Redirect(_) => (Vec::new(), false),
    };
    let content_type = head.headers().get("content-type").and_then(|value| value.to_str().ok());
    let content_type = content_type.unwrap_or_default().to_owned();
    let is_reusable =
        stays_open && input.rest().is_empty() && head.version() == http::Version::HTTP_11;
    Ok((Response { status: head.status().as_u16(), content_type, body }, is_reusable))
}

fn encode(origin: &str, request: &Request) -> Option<(Vec<u8>, Call<RecvResponse>)> {
    let uri = format!("{origin}{}", request.target);
    let mut size = uri.len() + 256;
    let mut head = match request.method {
        Method::Get => http::Request::get(uri),
        Method::Post => http::Request::post(uri).header("content-length", request.body.len()),
    };
    for (name, value) in &request.headers {
        if !FRAMING.iter().any(|framing| name.eq_ignore_ascii_case(framing)) {
            head = head.header(name, value.as_bytes());
            size += name.len() + value.len() + 4;
        }
    }
    let mut call = Call::new(head.body(()).ok()?).ok()?.proceed();
    let mut bytes = vec![0; size];
    let written = call.write(&mut bytes).ok()?;
    bytes.truncate(written);
    bytes.extend(&request.body);
    let call = match call.proceed().ok()?? {
        SendRequestResult::RecvResponse(call) => call,
        SendRequestResult::SendBody(mut call) => {
            call.consume_direct_write(request.body.len()).ok()?;
            call.proceed()?
        }
        SendRequestResult::Await100(_) => return None,
    };
    Some((bytes, call))
}

struct Input<'a> {
    stream: &'a mut dyn Stream,
    bytes: Vec<u8>,
    used: usize,
}

impl Input<'_> {
    fn rest(&self) -> &[u8] {
        self.bytes.get(self.used..).unwrap_or_default()
    }

    async fn read_more(&mut self) -> io::Result<()> {
        self.bytes.reserve(READ_BYTES);
        if self.stream.read_buf(&mut self.bytes).await? == 0 {
            return Err(io::Error::new(
                ErrorKind::UnexpectedEof,
                "the connection closed before the response was complete",
            ));
        }
        if self.bytes.len() > RESPONSE_BYTES_MAX {
            return Err(io::Error::new(
                ErrorKind::FileTooLarge,
                "the response is larger than 1 MiB",
            ));
        }
        Ok(())
    }

    async fn body(&mut self, mut call: Call<RecvBody>) -> io::Result<(Vec<u8>, bool)> {
        let ends_by_close = matches!(call.body_mode(), BodyMode::CloseDelimited);
        let (mut body, mut part) = (Vec::new(), vec![0; READ_BYTES]);
        while ends_by_close || !call.can_proceed() {
            let (used, written) = call.read(self.rest(), &mut part).map_err(|_| not_http())?;
            self.used += used;
            body.extend(part.iter().take(written));
            if used == 0 {
                match self.read_more().await {
                    Err(error) if ends_by_close && error.kind() == ErrorKind::UnexpectedEof => {
                        return Ok((body, false));
                    }
                    result => result?,
                }
            }
        }
        let stays_open = matches!(call.proceed(), Some(RecvBodyResult::Cleanup(call)) if !call.must_close_connection());
        Ok((body, stays_open))
    }
}

fn not_http() -> io::Error {
    io::Error::new(
        ErrorKind::InvalidData,
        "the response is not valid HTTP/1.1; check the scheme and port",
    )
}
