//! Tunnels: a member forwards the bytes of a connection between two others (decision 53).
//!
//! TLS and the handshake run between the two ends, inside the tunnel. The forwarding member connects
//! only to its own neighbours, so a tunnel has one hop and cannot leave the cluster.

use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

use crate::connection::{CloseReason, FrameIo, Io};
use crate::context::PortContext;
use crate::dial::{self, chain};
use crate::error::DialError;
use crate::frame::{Frame, FrameKind};
use crate::handshake;
use crate::hello::Purpose;
use crate::identity::{Known, NodeId};
use crate::peer_info::PeerId;
use crate::refused::Meaning;
use crate::target::Target;

/// The buffer of each direction of a tunnel.
const BUFFER_BYTES: usize = 32 * 1024;
/// A tunnel ends if one of its ends, which both ping, is silent for this long. They notice a failure
/// much earlier, so this only frees the sockets when neither can tell this node.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// Connects to `target` for `purpose`: through `relay` if there is one, and otherwise directly.
pub(crate) async fn dial(
    context: &PortContext,
    relay: Option<&Target>,
    target: &Target,
    purpose: Purpose,
) -> Result<(FrameIo, PeerId), DialError> {
    let Some((relay, node)) = relay.zip(target.node) else {
        return dial::dial(context, target, purpose).await;
    };
    let (mut tunnel, _) = dial::dial(context, relay, Purpose::Tunnel(node)).await?;
    let address = format!("{} through {}", target.address, relay.address);
    let opening = async {
        let opened = handshake::expect_accepted(&mut tunnel).await;
        opened.map_err(|error| dial::dial_error(&relay.address, error))?;
        // The decoder is empty, because the target waits for this node to speak first.
        dial::run_handshake(context, target, &address, purpose, tunnel.io).await
    };
    let limit = context.tuning().handshake_timeout;
    let opened = timeout(limit, opening).await;
    opened.map_err(|_| DialError::Timeout { address, limit })?
}

/// Forwards a connection of the member `from` to the member `to`, until either closes it.
pub(crate) async fn serve(
    mut near: FrameIo,
    context: PortContext,
    from: NodeId,
    to: NodeId,
) -> CloseReason {
    let far = match connect(&context, from, to).await {
        Ok(far) => far,
        Err(why) => {
            handshake::refuse(&mut near, &why, Meaning::Later).await;
            return CloseReason::Local("the tunnel was refused");
        }
    };
    if let Err(error) = near.write(&Frame::new(FrameKind::Accepted, Vec::new())).await {
        return error.into();
    }
    let (from_near, to_near) = tokio::io::split(near.io);
    let (from_far, to_far) = tokio::io::split(far);
    let ended = tokio::select! {
        ended = forward(from_near, to_far) => ended,
        ended = forward(from_far, to_near) => ended,
    };
    ended.err().unwrap_or(CloseReason::Eof)
}

/// Opens the socket to `to`. The error is the reason that the dialler gets.
async fn connect(context: &PortContext, from: NodeId, to: NodeId) -> Result<Box<dyn Io>, String> {
    if !matches!(context.membership().known(from), Known::Member(_)) {
        return Err(format!("this node does not know node {from} as a member yet"));
    }
    let target = context.neighbours().get(to);
    let target = target.ok_or_else(|| format!("this node does not reach node {to} either"))?;
    let address = target.rewritten(context.dial_map());
    dial::connect(address, context).await.map(|(stream, _)| stream).map_err(|error| chain(&error))
}

async fn forward(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
) -> Result<(), CloseReason> {
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let read = timeout(SILENCE_MAX, from.read(&mut buffer)).await;
        match read.map_err(|_| CloseReason::Dead(SILENCE_MAX))?? {
            0 => return Ok(to.shutdown().await?),
            length => to.write_all(&buffer[..length]).await?,
        }
        to.flush().await?;
    }
}
