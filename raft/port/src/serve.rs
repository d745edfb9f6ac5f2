//! The server side of a request connection.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::connection::{self, CloseReason, FrameIo, FrameSink, OutFrame, Outbox};
use crate::counters::{Counters, count};
use crate::error::RequestError;
use crate::frame::{Frame, FrameError, FrameKind};
use crate::handler::DynRequestHandler;
use crate::hello::Purpose;
use crate::peer_info::PeerId;
use crate::queue::{self, QueueTx};
use crate::request::{RequestFrame, response_frame};
use crate::tuning::PortTuning;

/// Answers requests until the connection ends.
pub(crate) async fn serve_requests(
    io: FrameIo,
    peer: PeerId,
    handler: Arc<dyn DynRequestHandler>,
    tuning: &PortTuning,
    counters: &Arc<Counters>,
) -> CloseReason {
    let (first, first_rx) = queue::bounded(tuning.queue_frames_max, tuning.queue_bytes_max);
    let (rest, rest_rx) = queue::bounded(tuning.queue_frames_max, tuning.queue_bytes_max);
    let in_flight_max = match peer.purpose {
        Purpose::Raft => tuning.raft_requests_max,
        _ => tuning.query_requests_max,
    };
    let responder = Responder {
        first,
        rest,
        small_bytes_max: tuning.small_frame_bytes_max as usize,
        body_bytes_max: connection::body_bytes_max(tuning),
        counters: Arc::clone(counters),
    };
    let mut sink = RequestSink {
        peer,
        handler,
        in_flight: Arc::new(Semaphore::new(in_flight_max as usize)),
        responder,
    };
    let outbox = Outbox::new(first_rx, rest_rx);
    connection::run(io, outbox, tuning, counters, &mut sink).await
}

struct RequestSink {
    peer: PeerId,
    handler: Arc<dyn DynRequestHandler>,
    in_flight: Arc<Semaphore>,
    responder: Responder,
}

impl FrameSink for RequestSink {
    async fn accept(&mut self, frame: Frame) -> Result<(), CloseReason> {
        if frame.kind != FrameKind::Request {
            return Err(FrameError::Unexpected { found: frame.kind.name() }.into());
        }
        let request = RequestFrame::parse(frame.body)?;
        match Arc::clone(&self.in_flight).try_acquire_owned() {
            Ok(permit) => self.start(request, permit),
            Err(_) => {
                count(&self.responder.counters.overloaded);
                self.responder.send(request.id, Err(RequestError::Overloaded)).await;
            }
        }
        Ok(())
    }
}

impl RequestSink {
    /// Runs the handler in its own task, which continues if the connection ends, because its work
    /// may need to complete. The caller's deadline still limits it.
    fn start(&self, request: RequestFrame, permit: OwnedSemaphorePermit) {
        let RequestFrame { id, deadline, kind, body } = request;
        let answer = Arc::clone(&self.handler).answer(self.peer.clone(), kind, body);
        let mut reply = Reply { id, responder: self.responder.clone(), sent: false };
        tokio::spawn(async move {
            let _permit = permit;
            let result = tokio::time::timeout(deadline, answer).await;
            reply.sent = true;
            reply.responder.send(id, result.unwrap_or(Err(RequestError::Deadline))).await;
        });
    }
}

#[derive(Clone)]
struct Responder {
    first: QueueTx<OutFrame>,
    rest: QueueTx<OutFrame>,
    small_bytes_max: usize,
    body_bytes_max: usize,
    counters: Arc<Counters>,
}

impl Responder {
    async fn send(&self, id: u64, answer: Result<Bytes, RequestError>) {
        let (queue, frame, cost) = self.route(id, answer);
        // Ignore a failure: the connection has closed, so nobody is waiting for the response.
        drop(queue.push(frame, cost).await);
    }

    fn route(
        &self,
        id: u64,
        answer: Result<Bytes, RequestError>,
    ) -> (&QueueTx<OutFrame>, OutFrame, usize) {
        let answer = answer.and_then(|body| match body.len() {
            bytes if bytes > self.body_bytes_max => {
                Err(RequestError::TooLarge { bytes, limit: self.body_bytes_max })
            }
            _ => Ok(body),
        });
        let frame = response_frame(id, answer);
        let cost = frame.wire_len();
        (if cost <= self.small_bytes_max { &self.first } else { &self.rest }, frame, cost)
    }
}

/// A drop guard that sends an error response if the handler panics.
struct Reply {
    id: u64,
    responder: Responder,
    sent: bool,
}

impl Drop for Reply {
    fn drop(&mut self) {
        if self.sent || !std::thread::panicking() {
            return;
        }
        count(&self.responder.counters.handler_panics);
        tracing::error!("a handler of the cluster port panicked");
        let (queue, frame, cost) =
            self.responder.route(self.id, Err(RequestError::HandlerPanicked));
        if queue.try_push(frame, cost).is_err() {
            count(&self.responder.counters.queue_full);
        }
    }
}
