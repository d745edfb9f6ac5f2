//! Reports connections that end before their CONNECT is read to the running traces.

use std::fmt::Display;
use std::net::IpAddr;

use spanmq_trace::{Cause, Kind, Step, tracer};

/// Needs no running trace.
#[cold]
pub(crate) fn failed(ip: IpAddr, listener: &str, cause: Cause, error: Option<&dyn Display>) {
    if spanmq_trace::is_on() {
        let from = || format!("from {} on {listener}", ip.to_canonical());
        let detail = || error.map_or_else(from, |error| format!("{error} ({})", from()));
        tracer().address(ip, Step::new(Kind::ConnectFailed).cause(cause).detail(&detail));
    }
}
