//! The frame format: `u32 length | u8 version | u8 kind | body`. Numbers are big-endian, and the
//! length covers everything after it. This module does no I/O and never panics (fuzz target
//! `raft_frame`).
#![cfg_attr(
    not(test),
    deny(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)
)]

use bytes::{Buf, BufMut, Bytes, BytesMut};

/// The version byte of every frame.
pub const FRAME_VERSION: u8 = 1;
/// Maximum frame length (C3). It is checked before memory is allocated for the frame.
pub const FRAME_BYTES_MAX: u32 = 16 * 1024 * 1024;
/// Maximum frame length during the handshake, which limits the memory that an unauthenticated
/// connection can use.
pub(crate) const HANDSHAKE_FRAME_BYTES_MAX: u32 = 64 * 1024;

const PREFIX_BYTES: usize = 4;
/// Size of the version and kind bytes, which are included in the length.
const HEAD_BYTES: u32 = 2;
/// Maximum buffer space reserved ahead of the bytes that have actually arrived.
const RESERVE_BYTES_MAX: usize = 256 * 1024;

/// The type of a frame. The numeric values are part of the wire format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::IntoStaticStr, strum::FromRepr)]
#[repr(u8)]
#[strum(serialize_all = "snake_case")]
pub enum FrameKind {
    Hello = 1,
    Accepted = 2,
    Refused = 3,
    Ping = 4,
    Pong = 5,
    Request = 6,
    Response = 7,
    Failure = 8,
    Enrol = 11,
    Enrolled = 12,
    // The frames of a trunk.
    Open = 13,
    Opened = 14,
    Part = 15,
    Data = 16,
    Credit = 17,
    Close = 18,
    Pieces = 19,
}

impl FrameKind {
    /// The name of this kind, for error messages.
    pub(crate) fn name(self) -> &'static str {
        self.into()
    }
}

/// One decoded frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame {
    pub kind: FrameKind,
    pub body: Bytes,
}

impl Frame {
    /// A frame of `kind` with `body`.
    pub fn new(kind: FrameKind, body: impl Into<Bytes>) -> Self {
        Self { kind, body: body.into() }
    }

    /// Bytes of this frame on the wire.
    pub fn wire_len(&self) -> usize {
        wire_len(self.body.len())
    }

    /// Appends the frame's bytes. The caller has checked the size.
    pub fn encode(&self, out: &mut BytesMut) {
        encode_parts(out, self.kind, &[], &self.body);
    }
}

/// Encoded size of a frame whose body has `body_len` bytes.
pub(crate) fn wire_len(body_len: usize) -> usize {
    PREFIX_BYTES + HEAD_BYTES as usize + body_len
}

/// Appends a frame whose body is `head` followed by `body`, without concatenating them first.
pub(crate) fn encode_parts(out: &mut BytesMut, kind: FrameKind, head: &[u8], body: &[u8]) {
    let body_len = head.len() + body.len();
    out.reserve(wire_len(body_len));
    // Write the length. It always fits into a u32, because senders check it against
    // `frame_bytes_max`.
    out.put_u32(u32::try_from(body_len).unwrap_or(u32::MAX).saturating_add(HEAD_BYTES));
    out.put_u8(FRAME_VERSION);
    out.put_u8(kind as u8);
    out.put_slice(head);
    out.put_slice(body);
}

/// The read buffer keeps its capacity for the next frame, except after a frame larger than this.
/// Otherwise each connection of a node would hold megabytes forever.
const KEPT_BYTES_MAX: usize = 256 * 1024;

/// Splits a byte stream into frames. After an error the stream cannot be resynchronised.
#[derive(Debug)]
pub struct FrameDecoder {
    buffer: BytesMut,
    length_max: u32,
}

impl FrameDecoder {
    /// Accepts frames whose length field is at most `length_max`.
    pub fn new(length_max: u32) -> Self {
        Self { buffer: BytesMut::new(), length_max: length_max.min(FRAME_BYTES_MAX) }
    }

    /// Changes the maximum frame length. A small limit applies until the handshake is complete.
    pub fn set_length_max(&mut self, length_max: u32) {
        self.length_max = length_max.min(FRAME_BYTES_MAX);
    }

    /// The buffer to which the caller appends received bytes.
    pub fn buffer_mut(&mut self) -> &mut BytesMut {
        &mut self.buffer
    }

    /// Takes the next whole frame, `None` when more bytes are needed.
    ///
    /// # Errors
    /// [`FrameError`] as soon as the header shows that the frame is invalid.
    pub fn decode(&mut self) -> Result<Option<Frame>, FrameError> {
        let mut head = self.buffer.as_ref();
        let Ok(length) = head.try_get_u32() else { return Ok(None) };
        if length > self.length_max {
            return Err(FrameError::TooLong { announced: length, limit: self.length_max });
        }
        if length < HEAD_BYTES {
            return Err(FrameError::TooShort { announced: length });
        }
        let Ok(version) = head.try_get_u8() else { return Ok(None) };
        if version != FRAME_VERSION {
            return Err(FrameError::Version { found: version });
        }
        let Ok(kind) = head.try_get_u8() else { return Ok(None) };
        let kind = FrameKind::from_repr(kind).ok_or(FrameError::Kind { found: kind })?;
        let body_len = (length - HEAD_BYTES) as usize;
        let missing = body_len.saturating_sub(head.len());
        if missing > 0 {
            self.buffer.reserve(missing.min(RESERVE_BYTES_MAX));
            return Ok(None);
        }
        self.buffer.advance(PREFIX_BYTES + HEAD_BYTES as usize);
        let body = self.buffer.split_to(body_len).freeze();
        if body_len > KEPT_BYTES_MAX {
            self.buffer = BytesMut::from(self.buffer.as_ref());
        }
        Ok(Some(Frame { kind, body }))
    }
}

/// A malformed or unexpected frame. The connection is closed after this error.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    #[error("a frame of {announced} bytes was announced, the limit is {limit}")]
    TooLong { announced: u32, limit: u32 },
    #[error("a frame of {announced} bytes was announced, too few for version and kind")]
    TooShort { announced: u32 },
    #[error(
        "frame version {found} is unknown here; the other side is newer, or is not a SpanMQ node"
    )]
    Version { found: u8 },
    #[error("frame kind {found} is unknown")]
    Kind { found: u8 },
    #[error("the body of a {kind} frame cannot be read")]
    Body { kind: &'static str },
    #[error("a {found} frame came where it does not belong")]
    Unexpected { found: &'static str },
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decoder(bytes: &[u8]) -> FrameDecoder {
        let mut decoder = FrameDecoder::new(FRAME_BYTES_MAX);
        decoder.buffer_mut().extend_from_slice(bytes);
        decoder
    }

    fn encoded(frame: &Frame) -> BytesMut {
        let mut out = BytesMut::new();
        frame.encode(&mut out);
        out
    }

    #[test]
    fn frame_encoding_matches_golden_bytes() {
        let frame = Frame::new(FrameKind::Request, &b"abc"[..]);
        assert_eq!(encoded(&frame).as_ref(), [0, 0, 0, 5, 1, 6, b'a', b'b', b'c']);
        assert_eq!(encoded(&Frame::new(FrameKind::Ping, &b""[..])).as_ref(), [0, 0, 0, 2, 1, 4]);
    }

    #[test]
    fn frame_kind_numbers_are_stable() {
        let kinds = [
            FrameKind::Hello,
            FrameKind::Accepted,
            FrameKind::Refused,
            FrameKind::Ping,
            FrameKind::Pong,
            FrameKind::Request,
            FrameKind::Response,
            FrameKind::Failure,
            FrameKind::Enrol,
            FrameKind::Enrolled,
            FrameKind::Open,
            FrameKind::Opened,
            FrameKind::Part,
            FrameKind::Data,
            FrameKind::Credit,
            FrameKind::Close,
        ];
        for (number, kind) in (1u8..=8).chain(11..).zip(kinds) {
            assert_eq!(kind as u8, number);
            assert_eq!(FrameKind::from_repr(number), Some(kind));
        }
        assert_eq!(FrameKind::from_repr(0), None);
        assert_eq!(FrameKind::from_repr(20), None);
    }

    #[test]
    fn oversized_length_is_rejected_without_allocating() {
        let mut four_gib = decoder(&[0xff; 4]);
        let before = four_gib.buffer_mut().capacity();
        let refused = four_gib.decode();
        assert!(matches!(refused, Err(FrameError::TooLong { announced: u32::MAX, .. })));
        assert_eq!(four_gib.buffer_mut().capacity(), before);
    }

    #[test]
    fn buffer_shrinks_after_a_large_frame() {
        let long = Frame::new(FrameKind::Request, vec![1; 4 * KEPT_BYTES_MAX]);
        let short = Frame::new(FrameKind::Request, &b"abc"[..]);
        let mut decoder = decoder(&encoded(&long));
        decoder.buffer_mut().extend_from_slice(&encoded(&short)[..4]);
        assert_eq!(decoder.decode().unwrap(), Some(long));
        decoder.buffer_mut().extend_from_slice(&encoded(&short)[4..]);
        decoder.buffer_mut().reserve(1_000);
        assert!(decoder.buffer_mut().capacity() < KEPT_BYTES_MAX);
        assert_eq!(decoder.decode().unwrap(), Some(short));
    }

    #[test]
    fn large_announced_length_reserves_only_a_small_buffer() {
        let mut large = decoder(&[1, 0, 0, 0, 1, FrameKind::Data as u8]);
        assert_eq!(large.decode().unwrap(), None);
        assert!(large.buffer_mut().capacity() <= 2 * RESERVE_BYTES_MAX);
    }

    #[test]
    fn invalid_frame_headers_are_rejected() {
        let cases: [(&[u8], FrameError); 4] = [
            (&[0, 0, 0, 0], FrameError::TooShort { announced: 0 }),
            (&[0, 0, 0, 1, 1], FrameError::TooShort { announced: 1 }),
            (&[0, 0, 0, 2, 9], FrameError::Version { found: 9 }),
            (&[0, 0, 0, 2, 1, 200], FrameError::Kind { found: 200 }),
        ];
        for (bytes, error) in cases {
            assert_eq!(decoder(bytes).decode(), Err(error));
        }
    }
}
