//! TCP proxies between the clusters, one for each node's MQTT port. Cutting them closes all
//! connections and rejects new ones, like a broken network link. In "thin" mode, all connections
//! share one bandwidth limit.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::time::Instant;

pub(crate) const THIN_KB_PER_S: u32 = 5;
/// The chunk size in which bytes are forwarded while the bandwidth is limited.
const PACKET_BYTES: usize = 500;
/// Size of a proxy socket's receive buffer. Kept small, so that a bandwidth limit causes
/// backpressure on the sender.
const RECEIVE_BUFFER_BYTES: u32 = 16 * 1024;

/// The time at which the next chunk may be sent. `None` while the bandwidth is not limited.
type ThinLine = Arc<Mutex<Option<Instant>>>;

pub(crate) struct Proxies {
    cut: watch::Sender<bool>,
    thin: ThinLine,
    // Dropping the runtime closes all proxied connections.
    runtime: tokio::runtime::Runtime,
}

impl Proxies {
    pub(crate) fn new() -> anyhow::Result<Self> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("demo-cables")
            .enable_all()
            .build()
            .context("cannot start a thread")?;
        Ok(Self { cut: watch::Sender::new(false), thin: ThinLine::default(), runtime })
    }

    /// Starts a proxy to `port`, and returns the port that the proxy listens on.
    pub(crate) fn add_proxy(&self, port: u16) -> anyhow::Result<u16> {
        let near = self.runtime.block_on(async {
            let socket = TcpSocket::new_v4()?;
            socket.set_recv_buffer_size(RECEIVE_BUFFER_BYTES)?;
            socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
            socket.listen(1_024)
        });
        let near = near.context("no free port for a link")?;
        let entrance = near.local_addr()?.port();
        let (cut, thin) = (self.cut.subscribe(), self.thin.clone());
        self.runtime.spawn(async move {
            loop {
                let Ok((stream, _)) = near.accept().await else {
                    // Probably out of file descriptors, so wait for some to be closed.
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    continue;
                };
                if !*cut.borrow() {
                    tokio::spawn(forward(
                        stream,
                        (Ipv4Addr::LOCALHOST, port).into(),
                        cut.clone(),
                        thin.clone(),
                    ));
                }
            }
        });
        Ok(entrance)
    }

    pub(crate) fn cut(&self, cut: bool) {
        self.cut.send_replace(cut);
    }

    pub(crate) fn thin(&self, is_thin: bool) {
        *self.thin.lock() = is_thin.then(Instant::now);
    }
}

async fn forward(
    mut near: TcpStream,
    to: SocketAddr,
    mut cut: watch::Receiver<bool>,
    thin: ThinLine,
) {
    let Ok(mut far) = TcpStream::connect(to).await else { return };
    let _ = (near.set_nodelay(true), far.set_nodelay(true));
    let ((near_in, near_out), (far_in, far_out)) = (near.split(), far.split());
    tokio::select! {
        _ = async { tokio::try_join!(pass(near_in, far_out, &thin), pass(far_in, near_out, &thin)) } => {}
        _ = cut.wait_for(|cut| *cut) => {}
    }
}

async fn pass(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    thin: &ThinLine,
) -> std::io::Result<()> {
    let mut buffer = vec![0; 16 * 1024];
    while let count @ 1.. = from.read(&mut buffer).await? {
        let mut rest = &buffer[..count];
        while !rest.is_empty() {
            let packet = &rest[..rest.len().min(PACKET_BYTES)];
            let takes = Duration::from_millis(packet.len() as u64) / THIN_KB_PER_S;
            let crossed = thin.lock().as_mut().map(|free_at| {
                *free_at = Instant::now().max(*free_at) + takes;
                *free_at
            });
            let piece = if crossed.is_some() { packet } else { rest };
            if let Some(at) = crossed {
                tokio::time::sleep_until(at).await;
            }
            to.write_all(piece).await?;
            rest = &rest[piece.len()..];
        }
    }
    to.shutdown().await
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Write};

    fn echo() -> u16 {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let mut stream = stream.unwrap();
                std::thread::spawn(move || {
                    std::io::copy(&mut stream.try_clone().unwrap(), &mut stream)
                });
            }
        });
        port
    }

    #[test]
    fn cut_proxy_closes_its_connections_and_accepts_new_ones_once_restored() {
        let proxies = Proxies::new().unwrap();
        let port = proxies.add_proxy(echo()).unwrap();
        let dial = || std::net::TcpStream::connect(("127.0.0.1", port)).unwrap();
        let mut byte = [0];
        let mut open = dial();
        open.write_all(b"x").unwrap();
        open.read_exact(&mut byte).unwrap();
        proxies.cut(true);
        assert!(matches!(open.read(&mut byte), Ok(0) | Err(_)));
        assert!(matches!(dial().read(&mut byte), Ok(0) | Err(_)));
        proxies.cut(false);
        let mut again = dial();
        again.write_all(b"y").unwrap();
        again.read_exact(&mut byte).unwrap();
        assert_eq!(&byte, b"y");
    }

    #[test]
    fn bandwidth_limit_delays_data_without_loss() {
        let proxies = Proxies::new().unwrap();
        let port = proxies.add_proxy(echo()).unwrap();
        let mut stream = std::net::TcpStream::connect(("127.0.0.1", port)).unwrap();
        proxies.thin(true);
        let (start, mut back) = (Instant::now(), [0; 1_200]);
        stream.write_all(&[7; 1_200]).unwrap();
        stream.read_exact(&mut back).unwrap();
        assert!(
            back == [7; 1_200] && start.elapsed() >= Duration::from_millis(2_400) / THIN_KB_PER_S
        );
    }
}
