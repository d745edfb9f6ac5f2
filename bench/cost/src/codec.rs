//! The PUBLISH codec of `spanmq-mqtt`, included by path. Depending on the whole crate would pull in
//! the runtime and TLS, and add minutes of build time.
#![allow(dead_code)]
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

#[path = "../../../mqtt/src/codec/bad.rs"]
mod bad;
#[path = "../../../mqtt/src/codec/check.rs"]
mod check;
#[path = "../../../mqtt/src/codec/kind.rs"]
mod kind;
#[path = "../../../mqtt/src/codec/property.rs"]
mod property;
#[path = "../../../mqtt/src/codec/publish.rs"]
mod publish;
#[path = "../../../mqtt/src/codec/reader.rs"]
mod reader;

pub(crate) use publish::{PublishOut, parse};
pub(crate) use spanmq_session::ProtocolVersion as Version;
