//! Bytes to packets and back. Every type of ntex-mqtt stays inside this module.
//!
//! Decides what a well-formed packet is; what a packet *means* is decided elsewhere. A frame is
//! cut by its fixed header (limit checked first, L1), checked byte by byte,
//! and only then given to the library.

mod bad;
mod check;
mod decode;
mod encode;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
pub(crate) mod kind;
mod packet;
mod property;
mod publish;
mod reader;

pub(crate) use bad::BadPacket;
pub(crate) use check::greeting;
pub(crate) use decode::{Frame, cut, decode};
pub(crate) use encode::{ConnAck, Disconnect, Encoder};
pub(crate) use packet::*;
pub(crate) use publish::{PublishHead, PublishIn, PublishOut, parse as parse_publish, push_varint};

/// The protocol of one connection.
pub(crate) use spanmq_session::ProtocolVersion as Version;
