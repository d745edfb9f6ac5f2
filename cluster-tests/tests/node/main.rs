//! One real node: everyday use, its settings and files, and the service manager and monitoring around it.
#![allow(clippy::unwrap_used, clippy::panic)]

mod basics;
mod damage;
mod monitoring;
mod packaging;
mod reload;
mod service;
mod settings;
mod sleep;
