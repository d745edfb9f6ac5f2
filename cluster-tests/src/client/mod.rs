//! A blocking, low-level MQTT test client. It exposes DUP flags, packet IDs and reason codes as
//! received, never retries, acknowledges only when asked to, and can send arbitrary bytes.

mod bytes;
mod packet;
mod received;
mod session;

pub use bytes::{connect_v5, publish, subscribe, unsubscribe};
pub use packet::{Packet, Properties, Property, Version};
pub use received::Received;
pub use session::{Client, Connect, Will};

pub use packet::{binary, frame, properties, variable};
