//! TLS as a filter of ntex-io. The cause of a failed handshake is sent to the other side as an
//! alert, and returned to the caller as an error.

use std::cell::RefCell;
use std::fmt;
use std::io::{self, BufRead as _, Write as _};
use std::ops::DerefMut;
use std::sync::Arc;
use std::task::Poll;

use ntex_bytes::{BytePages, BytesMut};
use ntex_io::{Filter, FilterBuf, FilterLayer, Io, Layer};
use rustls::{ConnectionCommon, Error, ServerConfig, ServerConnection, SideData};
use rustls_pki_types::CertificateDer;

use crate::hello::Hello;

/// rustls counts the header of a record towards its size.
const HEADER_BYTES: usize = 5;

/// One side of a TLS connection.
#[derive(Debug)]
pub struct TlsFilter<C> {
    state: RefCell<State<C>>,
    /// The most application data that one record may hold.
    record_bytes: usize,
}

#[derive(Debug)]
struct State<C> {
    connection: C,
    /// Why the handshake failed; the matching alert is queued for sending.
    failure: Option<Error>,
}

/// Waits for a client's handshake. Records keep within the size that the client asks for.
///
/// # Errors
/// The handshake failed, with the [`rustls::Error`] inside, or the client disconnected.
pub async fn accept<F: Filter>(
    io: Io<F>,
    mut config: Arc<ServerConfig>,
) -> io::Result<Io<Layer<TlsFilter<ServerConnection>, F>>> {
    let limit = loop {
        if let Hello::Limit(limit) = io.with_read_dst(|received| Hello::read(received)) {
            break limit;
        }
        io.read_more().await?.ok_or_else(closed_early)?;
    };
    if let Some(limit) = limit.filter(|it| it.cuts_handshake) {
        Arc::make_mut(&mut config).max_fragment_size = Some(limit.bytes + HEADER_BYTES);
    }
    let connection = ServerConnection::new(config).map_err(io::Error::other)?;
    handshake(io, connection, limit.map_or(usize::MAX, |it| it.bytes)).await
}

async fn handshake<F, C, D>(
    io: Io<F>,
    connection: C,
    record_bytes: usize,
) -> io::Result<Io<Layer<TlsFilter<C>, F>>>
where
    F: Filter,
    C: DerefMut<Target = ConnectionCommon<D>> + fmt::Debug + 'static,
    D: SideData + 'static,
{
    let state = RefCell::new(State { connection, failure: None });
    let io = io.add_filter(TlsFilter { state, record_bytes });
    let ended = exchange(&io).await;
    // Check for a TLS failure first: the other side's alert may arrive together with its close.
    let failure = io.filter().state.borrow_mut().failure.take();
    let Some(error) = failure else {
        // A client may send data and close right behind its last handshake message. The data is then
        // in the read buffer, although `exchange` has seen only the close.
        let is_complete = !io.filter().state.borrow().connection.is_handshaking();
        return if is_complete { Ok(io) } else { ended.map(|()| io) };
    };
    // Send the TLS alert and close. Ignore errors, because the other side may have disconnected.
    let _ = io.flush(true).await;
    let _ = io.shutdown().await;
    Err(io::Error::new(io::ErrorKind::InvalidData, error))
}

/// Drives the handshake until it completes or fails.
async fn exchange<F, C, D>(io: &Io<Layer<TlsFilter<C>, F>>) -> io::Result<()>
where
    F: Filter,
    C: DerefMut<Target = ConnectionCommon<D>> + fmt::Debug + 'static,
    D: SideData + 'static,
{
    loop {
        io.flush(false).await?;
        let is_in_progress = {
            let state = io.filter().state.borrow();
            state.failure.is_none() && state.connection.is_handshaking()
        };
        if !is_in_progress {
            return Ok(());
        }
        io.read_notify().await?.ok_or_else(closed_early)?;
    }
}

fn closed_early() -> io::Error {
    let left = "the other side closed the connection during the TLS handshake; perhaps its port does not speak TLS";
    io::Error::new(io::ErrorKind::NotConnected, left)
}

impl<C, D> TlsFilter<C>
where
    C: DerefMut<Target = ConnectionCommon<D>>,
    D: 'static,
{
    /// The verified certificate chain that the other side presented, leaf first.
    #[must_use]
    pub fn peer_certificates(&self) -> Vec<CertificateDer<'static>> {
        self.state.borrow().connection.peer_certificates().unwrap_or_default().to_vec()
    }
}

impl<C, D> FilterLayer for TlsFilter<C>
where
    C: DerefMut<Target = ConnectionCommon<D>> + fmt::Debug + 'static,
    D: SideData + 'static,
{
    fn process_read_buf(&self, buf: &FilterBuf<'_>) -> io::Result<()> {
        let mut state = self.state.borrow_mut();
        let State { connection, failure } = &mut *state;
        if failure.is_some() {
            return Ok(());
        }
        let was_handshaking = connection.is_handshaking();
        let read = buf.with_read_buffers(|from, to| match from {
            Some(from) => read(connection, from, to),
            None => Ok(false),
        });
        if !connection.is_handshaking() {
            // rustls holds back its reply to a key update until the next write, so trigger one.
            connection.writer().write_all(&[])?;
        }
        if connection.wants_write() {
            buf.with_write_buffers(|_, to| drain(connection, to))?;
        }
        match read {
            Ok(closed) => {
                if closed {
                    buf.io().close();
                }
                Ok(())
            }
            Err(error) if was_handshaking => {
                *failure = Some(error);
                Ok(())
            }
            Err(error) => Err(io::Error::new(io::ErrorKind::InvalidData, error)),
        }
    }

    fn process_write_buf(&self, buf: &FilterBuf<'_>) -> io::Result<()> {
        let connection = &mut self.state.borrow_mut().connection;
        buf.with_write_buffers(|from, to| {
            while let Some(page) = from.take() {
                let mut rest = &*page;
                while !rest.is_empty() {
                    let record = rest.get(..self.record_bytes).unwrap_or(rest);
                    let written = connection.writer().write(record)?;
                    rest = rest.get(written..).unwrap_or_default();
                    drain(connection, to)?;
                }
            }
            drain(connection, to)
        })
    }

    fn shutdown(&self, buf: &FilterBuf<'_>) -> io::Result<Poll<()>> {
        self.process_write_buf(buf)?;
        let connection = &mut self.state.borrow_mut().connection;
        connection.send_close_notify();
        buf.with_write_buffers(|_, to| drain(connection, to))?;
        Ok(Poll::Ready(()))
    }
}

/// Decrypts the received bytes. Returns whether the other side has sent `close_notify`.
fn read<D>(
    connection: &mut ConnectionCommon<D>,
    from: &mut BytesMut,
    to: &mut BytesMut,
) -> Result<bool, Error> {
    while !from.is_empty() {
        connection.read_tls(from).map_err(|error| Error::General(error.to_string()))?;
        let state = connection.process_new_packets()?;
        to.reserve(state.plaintext_bytes_to_read());
        let mut reader = connection.reader();
        while let Ok(text) = reader.fill_buf() {
            if text.is_empty() {
                return Ok(true);
            }
            to.extend_from_slice(text);
            let length = text.len();
            reader.consume(length);
        }
    }
    Ok(false)
}

/// Moves pending TLS records to the write buffer.
fn drain<D>(connection: &mut ConnectionCommon<D>, to: &mut BytePages) -> io::Result<()> {
    while connection.wants_write() {
        connection.write_tls(&mut Pages(to))?;
    }
    Ok(())
}

struct Pages<'a>(&'a mut BytePages);

impl io::Write for Pages<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn write_vectored(&mut self, pieces: &[io::IoSlice<'_>]) -> io::Result<usize> {
        pieces.iter().for_each(|piece| self.0.extend_from_slice(piece));
        Ok(pieces.iter().map(|piece| piece.len()).sum())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
