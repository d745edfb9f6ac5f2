//! The cables between the clusters: each MQTT port of a node as the other cluster sees it. Cutting
//! them ends every connection and lets no new one through, as a broken line does.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::Context;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

pub(crate) struct Proxies {
    cut: watch::Sender<bool>,
    // Ends all connections when it is dropped.
    runtime: tokio::runtime::Runtime,
}

impl Proxies {
    pub(crate) fn new() -> anyhow::Result<Self> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("demo-cables")
            .enable_all()
            .build()
            .context("the system refuses a thread")?;
        Ok(Self { cut: watch::Sender::new(false), runtime })
    }

    /// A new port that leads to `port`.
    pub(crate) fn lay(&self, port: u16) -> anyhow::Result<u16> {
        let near = self.runtime.block_on(TcpListener::bind((Ipv4Addr::LOCALHOST, 0)));
        let near = near.context("no free port for a link")?;
        let entrance = near.local_addr()?.port();
        let cut = self.cut.subscribe();
        self.runtime.spawn(async move {
            loop {
                let Ok((stream, _)) = near.accept().await else {
                    // Out of descriptors: others may close some.
                    tokio::time::sleep(std::time::Duration::from_millis(100)).await;
                    continue;
                };
                if !*cut.borrow() {
                    tokio::spawn(carry(stream, (Ipv4Addr::LOCALHOST, port).into(), cut.clone()));
                }
            }
        });
        Ok(entrance)
    }

    pub(crate) fn cut(&self, cut: bool) {
        self.cut.send_replace(cut);
    }
}

async fn carry(mut near: TcpStream, to: SocketAddr, mut cut: watch::Receiver<bool>) {
    let Ok(mut far) = TcpStream::connect(to).await else { return };
    let _ = (near.set_nodelay(true), far.set_nodelay(true));
    tokio::select! {
        _ = tokio::io::copy_bidirectional(&mut near, &mut far) => {}
        _ = cut.wait_for(|cut| *cut) => {}
    }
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
    fn a_cut_ends_connections_and_healing_lets_new_ones_through() {
        let proxies = Proxies::new().unwrap();
        let port = proxies.lay(echo()).unwrap();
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
}
