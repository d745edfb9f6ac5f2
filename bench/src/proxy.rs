//! A TCP proxy that counts a link's bytes and can cut the link. It uses plain threads, because it
//! serves only a dozen connections, and its CPU time is not charged to the brokers.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use std::sync::{Condvar, Mutex, PoisonError};

/// How a link is cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Cut {
    /// No bytes pass, but connections stay open, as with an unplugged cable.
    Silent,
    /// All connections are closed, and new ones are closed immediately.
    Closed,
}

#[derive(Default)]
struct State {
    cut: Option<Cut>,
    stopped: bool,
    open: Vec<TcpStream>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
    bytes: AtomicU64,
}

impl Shared {
    fn lock(&self) -> std::sync::MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Blocks while the link is cut in the mode that holds back bytes but keeps connections open.
    /// Returns false if the proxy has been dropped.
    fn may_pass(&self) -> bool {
        let silent = |state: &mut State| state.cut == Some(Cut::Silent) && !state.stopped;
        let state = self.changed.wait_while(self.lock(), silent);
        !state.unwrap_or_else(PoisonError::into_inner).stopped
    }
}

/// A running proxy. Dropping it closes all proxied connections.
pub(crate) struct Proxy {
    pub(crate) address: SocketAddr,
    shared: Arc<Shared>,
}

impl Proxy {
    pub(crate) fn start(target: SocketAddr) -> anyhow::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let address = listener.local_addr()?;
        let shared = Arc::new(Shared::default());
        let accepting = shared.clone();
        thread::Builder::new().name("proxy".into()).spawn(move || {
            for near in listener.incoming().flatten() {
                if accepting.lock().stopped {
                    return;
                }
                // If the target is unreachable, or threads or descriptors run out, just close the
                // connection.
                let _ = serve(&accepting, near, target);
            }
        })?;
        Ok(Self { address, shared })
    }

    /// Bytes of TCP payload that have passed, both ways.
    pub(crate) fn bytes(&self) -> u64 {
        self.shared.bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn cut(&self, cut: Cut) {
        let mut state = self.shared.lock();
        state.cut = Some(cut);
        if cut == Cut::Closed {
            close_all(&mut state);
        }
    }

    pub(crate) fn heal(&self) {
        self.shared.lock().cut = None;
        self.shared.changed.notify_all();
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        let mut state = self.shared.lock();
        state.stopped = true;
        close_all(&mut state);
        drop(state);
        self.shared.changed.notify_all();
        // Wake the accept thread so that it exits.
        let _ = TcpStream::connect(self.address);
    }
}

fn close_all(state: &mut State) {
    for stream in state.open.drain(..) {
        let _ = stream.shutdown(Shutdown::Both);
    }
}

fn serve(shared: &Arc<Shared>, near: TcpStream, target: SocketAddr) -> std::io::Result<()> {
    if shared.lock().cut == Some(Cut::Closed) {
        return Ok(());
    }
    let far = TcpStream::connect(target)?;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    shared.lock().open.extend([near.try_clone()?, far.try_clone()?]);
    for (from, to) in [(near.try_clone()?, far.try_clone()?), (far, near)] {
        let shared = shared.clone();
        thread::Builder::new().name("proxy".into()).spawn(move || pump(&shared, from, to))?;
    }
    Ok(())
}

fn pump(shared: &Shared, mut from: TcpStream, mut to: TcpStream) {
    let mut buffer = vec![0; 64 * 1024];
    while let Ok(count @ 1..) = from.read(&mut buffer) {
        if !shared.may_pass() {
            break;
        }
        // Count before forwarding, so that the counter always includes the bytes that a receiver
        // has got.
        shared.bytes.fetch_add(count as u64, Ordering::Relaxed);
        if to.write_all(&buffer[..count]).is_err() {
            break;
        }
    }
    let _ = to.shutdown(Shutdown::Both);
    let _ = from.shutdown(Shutdown::Both);
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn echo() -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("bound");
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let mut reader = stream.try_clone().expect("cloned");
                thread::spawn(move || std::io::copy(&mut reader, &mut &stream));
            }
        });
        address
    }

    #[test]
    fn proxy_counts_bytes_and_cuts_a_link_by_stalling_or_closing_connections() {
        let proxy = Proxy::start(echo()).expect("started");
        let mut stream = TcpStream::connect(proxy.address).expect("connected");
        let mut answer = [0; 4];
        stream.write_all(b"ping").expect("written");
        stream.read_exact(&mut answer).expect("answered");
        assert_eq!(proxy.bytes(), 8);

        proxy.cut(Cut::Silent);
        stream.set_read_timeout(Some(Duration::from_millis(100))).expect("set");
        stream.write_all(b"held").expect("written");
        assert!(stream.read_exact(&mut answer).is_err(), "no reply during a silent cut");
        proxy.heal();
        stream.set_read_timeout(Some(Duration::from_secs(10))).expect("set");
        stream.read_exact(&mut answer).expect("held bytes arrive after the cut");
        assert_eq!(&answer, b"held");

        proxy.cut(Cut::Closed);
        assert!(!matches!(stream.read(&mut answer), Ok(1..)), "the open connection has ended");
        let mut again = TcpStream::connect(proxy.address).expect("the proxy still accepts");
        assert!(!matches!(again.read(&mut answer), Ok(1..)));
    }
}
