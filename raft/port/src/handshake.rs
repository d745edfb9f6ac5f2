//! The handshake: both sides send `Hello`, then each sends `Accepted` or `Refused`.
#![cfg_attr(
    not(test),
    deny(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)
)]

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::connection::{CloseReason, FrameIo};
use crate::context::PortContext;
use crate::frame::{Frame, FrameError, FrameKind};
use crate::hello::{Hello, Purpose, Refusal, Side, Sought};
use crate::refused::{self, Meaning, Refused};

/// How long a refused peer has to read the reason before the socket is closed.
const LINGER: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub(crate) enum HandshakeError {
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error("refused by the peer: {0}")]
    RefusedByPeer(Refused),
    #[error(transparent)]
    Closed(#[from] CloseReason),
}

impl From<FrameError> for HandshakeError {
    fn from(error: FrameError) -> Self {
        Self::Closed(error.into())
    }
}

impl From<std::io::Error> for HandshakeError {
    fn from(error: std::io::Error) -> Self {
        Self::Closed(error.into())
    }
}

/// Runs the dialler's side of the handshake. `sought` is the member that this node expects to
/// reach; `extra` may refuse the peer after inspecting its `Hello`.
pub(crate) async fn initiate(
    io: &mut FrameIo,
    context: &PortContext,
    purpose: Purpose,
    sought: Option<Sought>,
    extra: impl FnOnce(&Hello) -> Result<(), Refusal>,
) -> Result<Hello, HandshakeError> {
    let ours = context.hello_to(purpose, sought);
    io.write(&Frame::new(FrameKind::Hello, ours.encode())).await?;
    let theirs = read_hello(io).await?;
    let verdict = context.check(Side::Dialler, &ours, &theirs).and_then(|()| extra(&theirs));
    conclude(io, theirs, verdict).await
}

/// Runs the accepting side of the handshake.
pub(crate) async fn answer(
    io: &mut FrameIo,
    context: &PortContext,
    extra: impl FnOnce(&Hello) -> Result<(), Refusal>,
) -> Result<Hello, HandshakeError> {
    let theirs = match read_hello(io).await {
        Ok(theirs) => theirs,
        Err(HandshakeError::Closed(CloseReason::Frame(error))) => {
            // The peer most likely runs another version. Send the reason so that its operator sees
            // it.
            refuse(io, &error.to_string(), Meaning::Final).await;
            return Err(error.into());
        }
        Err(error) => return Err(error),
    };
    let ours = context.hello(theirs.purpose);
    io.write(&Frame::new(FrameKind::Hello, ours.encode())).await?;
    let verdict = context.check(Side::Acceptor, &ours, &theirs).and_then(|()| extra(&theirs));
    conclude(io, theirs, verdict).await
}

async fn conclude(
    io: &mut FrameIo,
    hello: Hello,
    verdict: Result<(), Refusal>,
) -> Result<Hello, HandshakeError> {
    match verdict {
        Ok(()) => {
            io.write(&Frame::new(FrameKind::Accepted, Vec::new())).await?;
            expect_accepted(io).await?;
            Ok(hello)
        }
        Err(refusal) => {
            refuse(io, &refusal.to_string(), refusal.meaning()).await;
            Err(refusal.into())
        }
    }
}

async fn read_hello(io: &mut FrameIo) -> Result<Hello, HandshakeError> {
    let frame = io.read().await?;
    match frame.kind {
        FrameKind::Hello => Hello::decode(&frame.body)
            .ok_or_else(|| FrameError::Body { kind: FrameKind::Hello.name() }.into()),
        FrameKind::Refused => Err(HandshakeError::RefusedByPeer(refused::read(&frame.body))),
        kind => Err(FrameError::Unexpected { found: kind.name() }.into()),
    }
}

pub(crate) async fn expect_accepted(io: &mut FrameIo) -> Result<(), HandshakeError> {
    let frame = io.read().await?;
    match frame.kind {
        FrameKind::Accepted => Ok(()),
        FrameKind::Refused => Err(HandshakeError::RefusedByPeer(refused::read(&frame.body))),
        kind => Err(FrameError::Unexpected { found: kind.name() }.into()),
    }
}

/// Sends the reason for a refusal, then waits for the peer to close. Closing a socket with unread
/// bytes would reset the connection, and the peer might never receive the reason.
pub(crate) async fn refuse(io: &mut FrameIo, why: &str, meaning: Meaning) {
    let linger = async {
        io.write(&refused::frame(why, meaning)).await?;
        io.io.shutdown().await?;
        let mut rest = [0; 1_024];
        while io.io.read(&mut rest).await? > 0 {}
        Ok::<(), std::io::Error>(())
    };
    if let Ok(Err(error)) = tokio::time::timeout(LINGER, linger).await {
        tracing::debug!(%error, "the connection failed while sending the refusal reason");
    }
}
