//! Tests of the session, one file per subject. They are kept apart from the source files so that
//! spec statement IDs cited in doc comments are not mistaken for IDs covered by a test.

mod acks;
mod aliases;
mod browse;
mod burst;
mod codec;
mod deliver;
mod expiry;
mod export;
mod inbound;
mod inbox;
mod losses;
mod overtaking;
mod packet_size;
mod parking;
mod recovered;
mod replay;
mod restored;
mod resume;
mod rig;
mod session_expiry;
mod shared;
mod subscribe;
mod surplus;
mod will;
mod window;
