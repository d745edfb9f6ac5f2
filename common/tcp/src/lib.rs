//! Reads the kernel's byte counters and state of a TCP connection.
//!
//! A successful write only means that the kernel has buffered the bytes, which can take minutes to
//! leave on a slow line. Only acknowledged bytes show real progress (decision 28).

use std::os::fd::AsFd;
use std::time::Duration;

/// Byte counts of one connection since it was opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counters {
    /// Bytes sent and acknowledged by TCP. For outgoing connections, Linux counts the SYN as one.
    pub acknowledged: u64,
    /// Bytes received, whether or not the application has read them.
    pub received: u64,
}

/// Reads the socket's counters; `None` on systems other than Linux. Some sandboxes that emulate
/// Linux always report zeros.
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

/// How long a connection has carried no data in each direction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct IdleTimes {
    /// If nothing was sent yet, this is the connection's age, including its time in the listen backlog.
    pub sending: Duration,
    /// Counts from the arrival of the last data, whether or not the application has read it.
    pub receiving: Duration,
}

/// Reads the socket's idle times. They are zero on systems other than Linux.
#[must_use]
pub fn idle_times(socket: &impl AsFd) -> IdleTimes {
    #[cfg(target_os = "linux")]
    return linux::idle_times(socket).unwrap_or_default();
    #[cfg(not(target_os = "linux"))]
    {
        let _ = socket;
        IdleTimes::default()
    }
}

/// Whether the other end has closed or reset the connection, even if its last bytes are still unread.
/// Always false on systems other than Linux.
#[must_use]
pub fn is_closed_by_peer(socket: &impl AsFd) -> bool {
    #[cfg(target_os = "linux")]
    return linux::is_closed_by_peer(socket);
    #[cfg(not(target_os = "linux"))]
    {
        let _ = socket;
        false
    }
}

#[cfg(target_os = "linux")]
mod linux {
    use nix::sys::socket::{getsockopt, sockopt::GetStruct};
    use nix::{getsockopt_impl, libc};

    use super::{AsFd, Counters, Duration, IdleTimes};

    /// `struct tcp_info` up to `tcpi_bytes_acked` and `tcpi_bytes_received`, which Linux 4.1 added.
    type Head = [u64; 17];

    #[derive(Clone, Copy)]
    struct TcpInfo;

    getsockopt_impl!(TcpInfo, libc::IPPROTO_TCP, libc::TCP_INFO, Head, GetStruct<Head>);

    pub(super) fn counters(socket: &impl AsFd) -> Option<Counters> {
        let [.., acknowledged, received] = getsockopt(socket, TcpInfo).ok()?;
        Some(Counters { acknowledged, received })
    }

    pub(super) fn idle_times(socket: &impl AsFd) -> Option<IdleTimes> {
        // `tcpi_last_data_sent` and `tcpi_last_data_recv` are the second halves of these words.
        let [_, _, _, _, _, sent, received, ..] = getsockopt(socket, TcpInfo).ok()?;
        let [sending, receiving] = [sent, received].map(|word| {
            let [.., a, b, c, d] = word.to_ne_bytes();
            Duration::from_millis(u32::from_ne_bytes([a, b, c, d]).into())
        });
        Some(IdleTimes { sending, receiving })
    }

    pub(super) fn is_closed_by_peer(socket: &impl AsFd) -> bool {
        const CLOSE: u8 = 7;
        const CLOSE_WAIT: u8 = 8;
        // The first byte is `tcpi_state`.
        getsockopt(socket, TcpInfo)
            .is_ok_and(|[first, ..]| matches!(first.to_ne_bytes(), [CLOSE | CLOSE_WAIT, ..]))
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
        // Send a reply, which carries the TCP acknowledgement of the client's bytes.
        server.write_all(&[0; 7])?;
        client.read_exact(&mut [0; 7])?;
        assert_eq!(counters(&client), Some(Counters { acknowledged: 1_001, received: 7 }));
        Ok(())
    }
}
