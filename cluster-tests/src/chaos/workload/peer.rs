//! MQTT connection helpers for the workloads. They use short timeouts, never retry silently, and
//! record each step in the history.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::chaos::arena::Arena;
use crate::chaos::history::{Kind, Op};
use crate::client::{Client, Connect, Packet};

/// How long a client waits for a CONNACK, an acknowledgement or a PINGRESP.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_millis(2_500);

/// The result of waiting for a packet.
pub(super) enum Next {
    Packet(Packet),
    Nothing,
    /// The connection is gone.
    Ended,
}

/// Waits for a packet.
pub(super) fn next(client: &mut Client, limit: Duration) -> Next {
    let begun = Instant::now();
    match client.receive(limit) {
        Ok(Some(packet)) => Next::Packet(packet),
        Err(_) if begun.elapsed() >= limit => Next::Nothing,
        Ok(None) | Err(_) => Next::Ended,
    }
}

/// Connects to the node with index `place` and records the result in the history. Returns the
/// client and the Session Present flag.
pub(super) fn connect(
    arena: &Arena,
    connect: &Connect,
    place: usize,
    persistent: bool,
) -> Option<(Client, bool)> {
    let route = Route { place, port: arena.grid.mqtt_port(place), timeout: REPLY_TIMEOUT };
    connect_by(arena, &connect.client_id, connect, route, persistent)
}

/// Where a client connects, and how long it waits for the CONNACK.
pub(super) struct Route {
    pub(super) place: usize,
    pub(super) port: u16,
    pub(super) timeout: Duration,
}

/// Like [`connect`], for the client that the history calls `proc`.
pub(super) fn connect_by(
    arena: &Arena,
    proc: &str,
    connect: &Connect,
    Route { place, port, timeout }: Route,
    persistent: bool,
) -> Option<(Client, bool)> {
    let node = arena.name(place);
    let note =
        |kind: Kind, value: Value| arena.recorder.add(kind, proc, Op::Connect, "", value, node);
    note(Kind::Invoke, Value::Null);
    let packet_bytes = match &arena.grid.login {
        Some((username, password)) => connect.clone().login(username, password).encode(),
        None => connect.encode(),
    };
    let opened = Client::open(port, connect.version)
        .and_then(|mut client| client.send(&packet_bytes).map(|()| client));
    let Ok(mut client) = opened else {
        note(Kind::Info, Value::Null);
        return None;
    };
    match next(&mut client, timeout) {
        Next::Packet(Packet::ConnAck { session_present, code: 0, .. }) => {
            note(Kind::Ok, json!({"present": session_present, "persistent": persistent}));
            Some((client, session_present))
        }
        Next::Packet(Packet::ConnAck { code, .. }) => {
            note(Kind::Fail, json!({"code": code}));
            None
        }
        _ => {
            note(Kind::Info, Value::Null);
            None
        }
    }
}

/// Records that a client's connection was lost or closed.
pub(super) fn gone(arena: &Arena, proc: &str, place: usize) {
    arena.recorder.add(Kind::Info, proc, Op::Disconnect, "", Value::Null, arena.name(place));
}

/// Whether a clean client can connect to `port`, get a successful CONNACK, and disconnect.
pub(crate) fn ping(port: u16, client_id: &str) -> bool {
    admits(port, &Connect::new(client_id))
}

/// Like [`ping`], for any CONNECT.
pub(crate) fn admits(port: u16, connect: &Connect) -> bool {
    let Ok(mut client) = Client::open(port, connect.version) else { return false };
    client.send(&connect.encode()).is_ok()
        && matches!(next(&mut client, REPLY_TIMEOUT), Next::Packet(Packet::ConnAck { code: 0, .. }))
        && client.disconnect().is_ok()
}
