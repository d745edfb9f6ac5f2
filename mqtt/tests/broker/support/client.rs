//! Opens test clients with the settings that the broker tests share.

use std::io::Cursor;
use std::net::SocketAddr;

use spanmq_test_client::{Client, Connect, Property, Version};

/// A CONNECT with a clean start and a keep-alive of one minute.
pub fn clean(id: &str) -> Connect {
    Connect { keep_alive_s: 60, ..Connect::new(id) }
}

/// A CONNECT that resumes a session. MQTT 3.1.1 omits the expiry.
pub fn resume(id: &str, expiry_s: u32) -> Connect {
    Connect { resume: true, ..clean(id) }.property(Property::Four(0x11, expiry_s))
}

/// Opens a TCP connection to a listener on the loopback address, and sends nothing.
pub fn dial(address: SocketAddr, version: Version) -> Client {
    Client::open(address.port(), version).unwrap()
}

/// Connects an MQTT 5.0 client with a clean start and no session expiry.
#[track_caller]
pub fn v5(address: SocketAddr, id: &str) -> Client {
    accepted(dial(address, Version::V5), &clean(id))
}

/// Connects an MQTT 3.1.1 client with a clean session.
#[track_caller]
pub fn v3(address: SocketAddr, id: &str) -> Client {
    accepted(dial(address, Version::V311), &clean(id))
}

/// Connects a pre-5.0 client with a clean session and an explicit protocol name and level.
#[track_caller]
pub fn speaking(address: SocketAddr, id: &str, name: &'static str, level: u8) -> Client {
    accepted(dial(address, Version::V311), &Connect { protocol: Some((name, level)), ..clean(id) })
}

#[track_caller]
fn accepted(mut client: Client, connect: &Connect) -> Client {
    assert_eq!(client.handshake(connect).unwrap().outcome(), (false, 0));
    client
}

/// Sends all MQTT 5 packets that `write` produces in one system call.
pub fn at_once(client: &mut Client, write: impl FnOnce(&mut Client<Cursor<Vec<u8>>>)) {
    let mut packets = Client::over(Cursor::default(), Version::V5);
    write(&mut packets);
    client.send(packets.stream().get_ref()).unwrap();
}
