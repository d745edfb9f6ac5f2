//! The MQTT client used by all links: 5.0 or 3.1.1, over TCP, TLS or WebSocket. It knows nothing of
//! routes or buffers. Sinks use only its TCP and TLS transport.
//!
//! Only the codec of ntex-mqtt is used. Its client session layer is unsuitable because it requires
//! PUBACKs in send order (docs/ARCHITECTURE.md).

mod breaker;
mod budget;
mod connection;
mod decode;
mod encode;
mod failure;
mod key;
mod lenient;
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
mod will;
mod wire;

pub(crate) use connection::Connection;
pub(crate) use decode::Packet;
pub(crate) use encode::Purpose;
pub(crate) use login::Login;
pub(crate) use open::{Opened, dial, dial_address, open};
pub(crate) use secret::read as read_secret;
pub(crate) use server::Server;
pub use stages::Stage;
pub(crate) use stages::{Failed, millis};
pub(crate) use stream::Stream;
pub(crate) use tls::check as check_tls;
pub(crate) use wire::{
    Connected, OpenInfo, Task, Wire, check, connect, lose, send_control, send_queries,
};

use std::num::NonZeroU16;

/// Advances `last` to the next packet ID that is not in use, and returns it.
pub(crate) fn free_id(last: &mut u16, is_used: impl Fn(&NonZeroU16) -> bool) -> NonZeroU16 {
    loop {
        *last = last.wrapping_add(1);
        match NonZeroU16::new(*last) {
            Some(id) if !is_used(&id) => return id,
            _ => {}
        }
    }
}
