//! The MQTT client of all links: 5.0 or 3.1.1, over TCP, TLS or WebSocket. Knows nothing of routes or
//! buffers. Sinks use only its connections.
//!
//! ntex-mqtt gives the codec. Its client session layer is not used, because it matches acknowledgements
//! in the order of sending (docs/ARCHITECTURE.md).

mod breaker;
mod budget;
mod connection;
mod decode;
mod encode;
mod failure;
mod key;
mod login;
mod meter;
mod open;
mod secret;
mod server;
mod socket;
mod stages;
mod stream;
mod tls;
mod upgrade;
mod websocket;
mod wire;

pub(crate) use connection::Connection;
pub(crate) use decode::Packet;
pub(crate) use encode::Purpose;
pub(crate) use login::Login;
pub(crate) use open::{Opened, dial, open};
pub(crate) use secret::read as read_secret;
pub(crate) use server::Server;
pub use stages::Stage;
pub(crate) use stages::{Failed, millis};
pub(crate) use stream::Stream;
pub(crate) use tls::check as check_tls;
pub(crate) use wire::{Connected, Greeting, Task, Wire, check, connect, lose};

use std::num::NonZeroU16;

/// The next packet id after `last` that no unanswered packet has.
pub(crate) fn free_id(last: &mut u16, is_used: impl Fn(&NonZeroU16) -> bool) -> NonZeroU16 {
    loop {
        *last = last.wrapping_add(1);
        match NonZeroU16::new(*last) {
            Some(id) if !is_used(&id) => return id,
            _ => {}
        }
    }
}
