//! How far a TCP connection has come, as the kernel counts it.
//!
//! A successful write only means that the kernel has the bytes, and it may hold minutes of them on a
//! slow line. Whether the line moves shows in what the peer has acknowledged (decision 28).

use std::os::fd::AsFd;

/// Bytes of one connection since it was opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counters {
    /// Sent, and acknowledged by the peer's TCP. Linux counts the SYN of a connection that it opened.
    pub acknowledged: u64,
    /// Received, whether or not they have been read.
    pub received: u64,
}

/// None on systems other than Linux. Some sandboxes imitate Linux and always report zeros.
#[must_use]
pub fn counters(socket: &impl AsFd) -> Option<Counters> {
    #[cfg(target_os = "linux")]
    return linux::counters(socket);
    #[cfg(not(target_os = "linux"))]
    {
        let _ = socket;
        None
    }
}

#[cfg(target_os = "linux")]
mod linux {
    use nix::sys::socket::{getsockopt, sockopt::GetStruct};
    use nix::{getsockopt_impl, libc};

    use super::{AsFd, Counters};

    /// `struct tcp_info` up to `tcpi_bytes_acked` and `tcpi_bytes_received`, which Linux 4.1 added.
    type Head = [u64; 17];

    #[derive(Clone, Copy)]
    struct TcpInfo;

    getsockopt_impl!(TcpInfo, libc::IPPROTO_TCP, libc::TCP_INFO, Head, GetStruct<Head>);

    pub(super) fn counters(socket: &impl AsFd) -> Option<Counters> {
        let [.., acknowledged, received] = getsockopt(socket, TcpInfo).ok()?;
        Some(Counters { acknowledged, received })
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::io::{self, Read, Write};
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn counters_follow_the_bytes_in_both_directions() -> io::Result<()> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let mut client = TcpStream::connect(listener.local_addr()?)?;
        let (mut server, _) = listener.accept()?;
        client.write_all(&[0; 1_000])?;
        server.read_exact(&mut [0; 1_000])?;
        // The reply carries the acknowledgement.
        server.write_all(&[0; 7])?;
        client.read_exact(&mut [0; 7])?;
        assert_eq!(counters(&client), Some(Counters { acknowledged: 1_001, received: 7 }));
        Ok(())
    }
}
