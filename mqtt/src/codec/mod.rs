//! Decodes and encodes MQTT packets. No ntex-mqtt type is visible outside this module.
//!
//! This module decides whether a packet is well formed; other modules act on it. A packet is
//! delimited by its fixed header (size limit checked first, L1), validated byte by byte, and only
//! then passed to the library.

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
pub(crate) use check::{check, protocol_header};
pub(crate) use decode::{Frame, cut, decode, plain_puback};
pub(crate) use encode::{ConnAck, Disconnect, Encoder};
pub(crate) use packet::*;
pub(crate) use publish::{
    PublishIn, PublishOut, PublishProperties, parse as parse_publish, parse_after, push_varint,
};

/// The MQTT version of one connection.
pub(crate) use spanmq_session::ProtocolVersion as Version;
