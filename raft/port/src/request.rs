//! The client side of a request connection, and the frame encoding of requests and responses.
#![cfg_attr(
    not(test),
    deny(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)
)]

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::{Buf, BufMut, Bytes};
use parking_lot::Mutex;
use tokio::{sync::oneshot, time::Instant};

use crate::connection::{self, CloseReason, FrameSink, OutFrame, Outbox};
use crate::error::RequestError;
use crate::frame::{Frame, FrameError, FrameKind};
use crate::queue::{self, QueueTx};
use crate::tuning::PortTuning;

/// Maximum length of the error text in a `Failure` frame.
const FAILURE_TEXT_BYTES_MAX: usize = 1_024;

/// A request, encoded in a frame as `u64 id | u32 deadline_ms | u16 kind | body`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct RequestFrame {
    pub(crate) id: u64,
    pub(crate) deadline: Duration,
    pub(crate) kind: u16,
    pub(crate) body: Bytes,
}

impl RequestFrame {
    pub(crate) fn into_frame(self) -> OutFrame {
        let deadline_ms = u32::try_from(self.deadline.as_millis()).unwrap_or(u32::MAX);
        let head = |head: &mut &mut [u8]| {
            head.put_u64(self.id);
            head.put_u32(deadline_ms);
            head.put_u16(self.kind);
        };
        OutFrame::new(FrameKind::Request, head, self.body)
    }

    pub(crate) fn parse(mut body: Bytes) -> Result<Self, FrameError> {
        let bad = |_| FrameError::Body { kind: "request" };
        Ok(Self {
            id: body.try_get_u64().map_err(bad)?,
            deadline: Duration::from_millis(body.try_get_u32().map_err(bad)?.into()),
            kind: body.try_get_u16().map_err(bad)?,
            body,
        })
    }
}

/// Encodes a response as `u64 id | body`, or a failure as `u64 id | u8 reason | u16 code | text`.
pub(crate) fn response_frame(id: u64, answer: Result<Bytes, RequestError>) -> OutFrame {
    let error = match answer {
        Ok(body) => return OutFrame::new(FrameKind::Response, |head| head.put_u64(id), body),
        Err(error) => error,
    };
    let (reason, code, text) = match error {
        RequestError::Failed { code, message } => (0, code, message),
        RequestError::Overloaded => (1, 0, String::new()),
        RequestError::UnknownKind { kind } => (2, kind, String::new()),
        RequestError::Deadline => (3, 0, String::new()),
        RequestError::HandlerPanicked => (4, 0, String::new()),
        // Send any other error, such as from the handler's own request to a third node, as text.
        // The caller sees it as `Failed`.
        other => (0, 0, other.to_string()),
    };
    let head = |head: &mut &mut [u8]| {
        head.put_u64(id);
        head.put_u8(reason);
        head.put_u16(code);
    };
    let end = text.floor_char_boundary(FAILURE_TEXT_BYTES_MAX.min(text.len()));
    let text = text.get(..end).unwrap_or_default().to_owned();
    OutFrame::new(FrameKind::Failure, head, text.into())
}

fn parse_response(frame: Frame) -> Result<(u64, Result<Bytes, RequestError>), FrameError> {
    let bad = |_| FrameError::Body { kind: "answer" };
    let mut body = frame.body;
    let id = body.try_get_u64().map_err(bad)?;
    if frame.kind == FrameKind::Response {
        return Ok((id, Ok(body)));
    }
    let reason = body.try_get_u8().map_err(bad)?;
    let code = body.try_get_u16().map_err(bad)?;
    let error = match reason {
        1 => RequestError::Overloaded,
        2 => RequestError::UnknownKind { kind: code },
        3 => RequestError::Deadline,
        4 => RequestError::HandlerPanicked,
        _ => RequestError::failed(code, String::from_utf8_lossy(&body)),
    };
    Ok((id, Err(error)))
}

type PendingRequests = HashMap<u64, oneshot::Sender<Result<Bytes, RequestError>>>;

/// The client side of one established request connection.
#[derive(Debug)]
pub(crate) struct RequestClient {
    /// The requests that await a response. `None` once the connection has ended.
    waiting: Mutex<Option<PendingRequests>>,
    next_id: AtomicU64,
    first: QueueTx<OutFrame>,
    rest: QueueTx<OutFrame>,
    small_bytes_max: usize,
    body_bytes_max: usize,
}

impl RequestClient {
    pub(crate) fn new(tuning: &PortTuning) -> (Arc<Self>, Outbox) {
        let (first, first_rx) = queue::bounded(tuning.queue_frames_max, tuning.queue_bytes_max);
        let (rest, rest_rx) = queue::bounded(tuning.queue_frames_max, tuning.queue_bytes_max);
        let client = Self {
            waiting: Mutex::new(Some(HashMap::new())),
            next_id: AtomicU64::new(1),
            first,
            rest,
            small_bytes_max: tuning.small_frame_bytes_max as usize,
            body_bytes_max: connection::body_bytes_max(tuning),
        };
        (Arc::new(client), Outbox::new(first_rx, rest_rx))
    }

    /// Sends a request and waits for the response until `deadline` plus `travel`, the allowance for
    /// network time. The handler's timeout is the time now remaining until `deadline`, counted from
    /// the request's arrival.
    pub(crate) async fn request(
        &self,
        kind: u16,
        body: Bytes,
        deadline: Instant,
        travel: Duration,
    ) -> Result<Bytes, RequestError> {
        if body.len() > self.body_bytes_max {
            let (bytes, limit) = (body.len(), self.body_bytes_max);
            return Err(RequestError::TooLarge { bytes, limit });
        }
        let id = self.next_id.fetch_add(1, Relaxed);
        let (tx, rx) = oneshot::channel();
        self.waiting.lock().as_mut().ok_or(RequestError::Disconnected)?.insert(id, tx);
        let _forget = Forget { client: self, id };
        let left = deadline.saturating_duration_since(Instant::now());
        let frame = RequestFrame { id, deadline: left, kind, body }.into_frame();
        let exchange = async {
            let cost = frame.wire_len();
            let queue = if cost <= self.small_bytes_max { &self.first } else { &self.rest };
            queue.push(frame, cost).await.map_err(|_| RequestError::Disconnected)?;
            rx.await.unwrap_or(Err(RequestError::Disconnected))
        };
        tokio::time::timeout_at(deadline + travel, exchange)
            .await
            .unwrap_or(Err(RequestError::Deadline))
    }

    /// Fails all pending requests because the connection has closed.
    pub(crate) fn close(&self) {
        drop(self.waiting.lock().take());
    }
}

/// Removes a request from the pending table when its caller finishes or is cancelled.
struct Forget<'a> {
    client: &'a RequestClient,
    id: u64,
}

impl Drop for Forget<'_> {
    fn drop(&mut self) {
        if let Some(waiting) = self.client.waiting.lock().as_mut() {
            waiting.remove(&self.id);
        }
    }
}

/// Passes responses to their pending requests. Late responses are ignored.
pub(crate) struct ResponseSink(pub(crate) Arc<RequestClient>);

impl FrameSink for ResponseSink {
    async fn accept(&mut self, frame: Frame) -> Result<(), CloseReason> {
        if !matches!(frame.kind, FrameKind::Response | FrameKind::Failure) {
            return Err(FrameError::Unexpected { found: frame.kind.name() }.into());
        }
        let (id, answer) = parse_response(frame)?;
        let waiter = self.0.waiting.lock().as_mut().and_then(|waiting| waiting.remove(&id));
        if let Some(waiter) = waiter {
            drop(waiter.send(answer));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Encodes `frame` and decodes it again, as the receiver would.
    fn body_of(frame: &OutFrame) -> Frame {
        let mut decoder = crate::frame::FrameDecoder::new(crate::FRAME_BYTES_MAX);
        frame.encode(decoder.buffer_mut());
        decoder.decode().unwrap().unwrap()
    }

    #[test]
    fn request_encoding_matches_golden_bytes() {
        let request = || RequestFrame {
            id: 258,
            deadline: Duration::from_millis(1_000),
            kind: 7,
            body: Bytes::from_static(b"x"),
        };
        let body = body_of(&request().into_frame()).body;
        assert_eq!(body.as_ref(), [0, 0, 0, 0, 0, 0, 1, 2, 0, 0, 3, 232, 0, 7, b'x']);
        assert_eq!(RequestFrame::parse(body), Ok(request()));
    }

    #[test]
    fn failure_encoding_matches_golden_bytes() {
        let frame = body_of(&response_frame(1, Err(RequestError::failed(7, "no"))));
        assert_eq!(frame.body.as_ref(), [0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 7, b'n', b'o']);
    }

    #[test]
    fn responses_round_trip_and_long_error_texts_are_truncated() {
        for answer in [
            Ok(Bytes::from_static(b"body")),
            Err(RequestError::failed(9, "why")),
            Err(RequestError::Overloaded),
            Err(RequestError::UnknownKind { kind: 3 }),
            Err(RequestError::Deadline),
            Err(RequestError::HandlerPanicked),
        ] {
            let frame = body_of(&response_frame(5, answer.clone()));
            assert_eq!(parse_response(frame), Ok((5, answer)));
        }
        let long = body_of(&response_frame(5, Err(RequestError::failed(0, "ä".repeat(2_000)))));
        let (_, cut) = parse_response(long).unwrap();
        assert_eq!(cut, Err(RequestError::failed(0, "ä".repeat(512))));
    }

    #[test]
    fn truncated_frame_bodies_are_rejected() {
        for len in 0..14 {
            assert!(RequestFrame::parse(vec![0; len].into()).is_err(), "{len}");
        }
        assert!(parse_response(Frame::new(FrameKind::Response, vec![0; 7])).is_err());
        assert!(parse_response(Frame::new(FrameKind::Failure, vec![0; 10])).is_err());
    }
}
