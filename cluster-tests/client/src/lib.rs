//! A blocking, low-level MQTT test client. It exposes DUP flags, packet IDs and reason codes as
//! received, never retries, acknowledges only when asked to, and can send arbitrary bytes.
//!
//! It shares no code with the broker, so that a bug in the broker's codec cannot hide itself.

mod bytes;
mod connect;
mod packet;
mod received;
mod session;
mod steps;

pub use bytes::{connect_v5, framed, publish, subscribe, unsubscribe};
pub use connect::{Connect, Will};
pub use packet::{Frame, Packet, Properties, Property, Version};
pub use received::Received;
pub use session::Client;
pub use steps::{Ack, ConnAck, SubAck};

pub use packet::{binary, frame, properties, variable};
