//! Logins, access rules and limits on real nodes (docs/security.md).
#![allow(clippy::unwrap_used, clippy::panic)]

mod access;
mod client_certificates;
mod deliveries;
mod keys;
mod limits;
mod logins;
mod mountpoints;
mod noisy_clients;
mod rest_login;
mod single_sign_on;
mod stores;
mod suspension;
