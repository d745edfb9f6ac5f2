//! Runs a [`Server`] on a socket, for tests with real nodes.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;

use crate::{Profile, Seen, Server};

struct Shared {
    server: Server,
    open: Vec<TcpStream>,
    is_full: bool,
}

/// A simulated EMQX cluster that accepts link connections. Each connection has its own thread.
#[derive(Clone)]
pub struct Upstream {
    address: SocketAddr,
    shared: Arc<Mutex<Shared>>,
}

impl Upstream {
    /// Listens on a free port as cluster `name`.
    ///
    /// # Errors
    /// When no port can be bound.
    pub fn start(name: &str, profile: Profile) -> anyhow::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let shared =
            Shared { server: Server::new(name, profile), open: Vec::new(), is_full: false };
        let upstream = Self { address: listener.local_addr()?, shared: Arc::new(shared.into()) };
        let accepting = upstream.clone();
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let upstream = accepting.clone();
                thread::spawn(move || upstream.serve(stream));
            }
        });
        Ok(upstream)
    }

    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    fn shared(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().expect("no thread of the simulator panics")
    }

    /// A copy of everything that the simulated remote has received so far.
    #[must_use]
    pub fn seen(&self) -> Seen {
        self.shared().server.seen.clone()
    }

    /// Sets [`Server::refusal`].
    pub fn set_refusal(&self, reason: Option<&str>) {
        self.shared().server.refusal = reason.map(str::to_owned);
    }

    /// Sets [`Server::unmatched_topic`].
    pub fn set_unmatched_topic(&self, topic: &str) {
        self.shared().server.unmatched_topic = Some(topic.to_owned());
    }

    /// Closes all further connections before their CONNACK, as a full listener does.
    pub fn fill_listener(&self) {
        self.shared().is_full = true;
    }

    /// Simulates a restart of the remote: closes all connections, and forgets actors and routes.
    pub fn forget(&self) {
        let mut shared = self.shared();
        shared.server.forget();
        for stream in shared.open.drain(..) {
            let _ = stream.shutdown(Shutdown::Both);
        }
    }

    fn serve(&self, mut stream: TcpStream) -> io::Result<()> {
        if self.shared().is_full {
            return Ok(());
        }
        self.shared().open.push(stream.try_clone()?);
        loop {
            let ((first, body), mut out) = (read_packet(&mut stream)?, Vec::new());
            let is_open = self.shared().server.answer(first, &body, &mut out);
            stream.write_all(&out)?;
            if !is_open {
                return Ok(());
            }
        }
    }
}

/// Reads the first byte and the body of one packet.
fn read_packet(stream: &mut TcpStream) -> io::Result<(u8, Vec<u8>)> {
    let (mut first, mut length) = ([0], 0_usize);
    stream.read_exact(&mut first)?;
    for shift in [0, 7, 14, 21] {
        let mut byte = [0];
        stream.read_exact(&mut byte)?;
        length |= usize::from(byte[0] & 0x7f) << shift;
        if byte[0] & 0x80 == 0 {
            break;
        }
    }
    let mut body = vec![0; length];
    stream.read_exact(&mut body)?;
    Ok((first[0], body))
}
