//! A single attempt to connect to a peer: address resolution, TCP, TLS and handshake.

use std::{error::Error, io, net::IpAddr, net::SocketAddr, sync::Arc};

use spanmq_host::{Trust, names};
use tokio::{net::TcpStream, time::timeout};
use tokio_rustls::TlsConnector;

use crate::connection::{CloseReason, FrameIo, Io};
use crate::context::{PortContext, Security};
use crate::error::{DialError, is_tls};
use crate::frame::HANDSHAKE_FRAME_BYTES_MAX;
use crate::handshake::{self, HandshakeError};
use crate::hello::{Purpose, Refusal, Sought};
use crate::peer_info::{PeerId, PeerInfo};
use crate::target::Target;
use crate::tuning::PortTuning;

/// Whether `ip` is a loopback address, including the IPv4-mapped IPv6 form.
pub(crate) fn is_loopback(ip: IpAddr) -> bool {
    ip.to_canonical().is_loopback()
}

/// Opens a connection without sending anything. Also returns the IP address that it has reached.
pub(crate) async fn connect(
    address: &str,
    context: &PortContext,
) -> Result<(Box<dyn Io>, Option<SocketAddr>), DialError> {
    let Some(simulator) = spanmq_host::simulator() else {
        let stream = connect_tcp(address, context.is_dev(), context.tuning()).await?;
        let reached = stream.peer_addr().ok();
        return Ok((Box::new(stream), reached));
    };
    let (limit, address) = (context.tuning().connect_timeout, address.to_owned());
    match timeout(limit, simulator.connect(&address)).await {
        Ok(Ok(stream)) => Ok((Box::new(stream), None)),
        Ok(Err(source)) => Err(DialError::Connect { address, source }),
        Err(_) => Err(DialError::Timeout { address, limit }),
    }
}

/// Opens a socket of the operating system.
pub(crate) async fn connect_tcp(
    address: &str,
    dev: bool,
    tuning: &PortTuning,
) -> Result<TcpStream, DialError> {
    let limit = tuning.connect_timeout;
    // The look-up is outside the time limit, which a dead first name server alone would use up.
    let resolved = names().resolve(address, Trust::Handshake).await;
    let resolved =
        resolved.map_err(|source| DialError::Resolve { address: address.to_owned(), source })?;
    let connecting = async {
        let mut last = io::Error::new(io::ErrorKind::NotFound, "no address");
        for address in resolved {
            if dev && !is_loopback(address.ip()) {
                return Err(DialError::DevNotLoopback { address });
            }
            match TcpStream::connect(address).await {
                Ok(stream) => return Ok(stream),
                // A refusal counts as proof that the peer is down, so it must not hide an address
                // at which the peer may be listening.
                Err(error) if error.kind() == io::ErrorKind::ConnectionRefused && is_cut(&last) => {
                }
                Err(error) => last = error,
            }
        }
        Err(DialError::Connect { address: address.to_owned(), source: last })
    };
    let timed_out = |_| DialError::Timeout { address: address.to_owned(), limit };
    let stream = timeout(limit, connecting).await.map_err(timed_out)??;
    stream
        .set_nodelay(true)
        .map_err(|source| DialError::Connect { address: address.to_owned(), source })?;
    Ok(stream)
}

fn is_cut(error: &io::Error) -> bool {
    use io::ErrorKind::{HostUnreachable, NetworkUnreachable, TimedOut};
    matches!(error.kind(), HostUnreachable | NetworkUnreachable | TimedOut)
}

/// Connects to `target` for `purpose`. On success, both sides have accepted the handshake.
pub(crate) async fn dial(
    context: &PortContext,
    target: &Target,
    purpose: Purpose,
) -> Result<(FrameIo, PeerId), DialError> {
    let address = target.rewritten(context.dial_map());
    let (stream, reached) = connect(address, context).await?;
    let limit = context.tuning().handshake_timeout;
    let dialled = timeout(limit, run_handshake(context, target, address, purpose, stream))
        .await
        .map_err(|_| DialError::Timeout { address: address.to_owned(), limit })??;
    reached.into_iter().for_each(|it| names().worked(address, it));
    Ok(dialled)
}

/// Runs TLS and the handshake with `target` over `stream`, a socket or a tunnel.
pub(crate) async fn run_handshake(
    context: &PortContext,
    target: &Target,
    address: &str,
    purpose: Purpose,
    stream: Box<dyn Io>,
) -> Result<(FrameIo, PeerId), DialError> {
    let io = secure(context, address, stream).await?;
    let mut io = FrameIo::new(io, HANDSHAKE_FRAME_BYTES_MAX);
    let check_node_id = |hello: &crate::Hello| match target.node {
        Some(expected) if expected != hello.node_id => {
            Err(Refusal::WrongNode { expected, found: hello.node_id })
        }
        _ => Ok(()),
    };
    let sought = target.node.zip(target.name.clone()).map(|(node, name)| Sought { node, name });
    let hello = handshake::initiate(&mut io, context, purpose, sought, check_node_id)
        .await
        .map_err(|error| dial_error(address, error))?;
    Ok((io, peer_id(hello)))
}

pub(crate) fn peer_id(hello: crate::Hello) -> PeerId {
    PeerId(Arc::new(PeerInfo {
        node_id: hello.node_id,
        node_name: hello.node_name,
        cluster_id: hello.cluster_id,
        instance: hello.instance,
        incarnation: hello.incarnation,
        purpose: hello.purpose,
        advertised: hello.details.address,
        feature_level: hello.details.feature_level,
    }))
}

async fn secure(
    context: &PortContext,
    address: &str,
    stream: Box<dyn Io>,
) -> Result<Box<dyn Io>, DialError> {
    match context.security() {
        Security::Dev => Ok(stream),
        Security::Tls(credentials) => {
            let tls = credentials.tls();
            let connector = TlsConnector::from(Arc::clone(&tls.client));
            let stream = connector.connect(tls.dial_name.clone(), stream).await;
            let stream =
                stream.map_err(|source| DialError::Tls { address: address.to_owned(), source })?;
            Ok(Box::new(stream))
        }
    }
}

pub(crate) fn dial_error(address: &str, error: HandshakeError) -> DialError {
    let address = address.to_owned();
    match error {
        HandshakeError::Refused(refusal) => DialError::Refused(refusal),
        HandshakeError::RefusedByPeer(refused) => DialError::RefusedByPeer { address, refused },
        HandshakeError::Closed(CloseReason::Frame(source)) => DialError::Frame { address, source },
        // Report this as a TLS error: in TLS 1.3 the server verifies this node's certificate only
        // after this side has finished its TLS handshake, so a rejection shows up during the
        // cluster handshake.
        HandshakeError::Closed(CloseReason::Io(source)) if is_tls(&source) => {
            DialError::Tls { address, source }
        }
        HandshakeError::Closed(CloseReason::Io(source)) => DialError::Broken { address, source },
        HandshakeError::Closed(reason) => {
            let source = io::Error::new(io::ErrorKind::ConnectionAborted, reason.to_string());
            DialError::Broken { address, source }
        }
    }
}

/// Formats an error and its causes on one line.
pub(crate) fn chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let next = error.to_string();
        if !text.ends_with(&next) {
            text.push_str(": ");
            text.push_str(&next);
        }
        cause = error.source();
    }
    text
}
