//! L5, L9: on every transport, a client on a slow network stays connected, but a stuck one does
//! not.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use spanmq_mqtt::config::{Transport, WsConfig};
use spanmq_test_client::Version::V5;
use spanmq_test_client::{Client, Connect};

use super::{Authority, WebSocket};
use crate::support::{TestBroker, client, eventually, listener};

/// Starts a proxy for one connection to `target`, with small buffers and a limit of `bytes_per_s`
/// in each direction. Returns its address.
fn line(target: SocketAddr, bytes_per_s: usize) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let relay = move |mut from: &TcpStream, mut to: &TcpStream| {
        let mut slice = vec![0; bytes_per_s / 10];
        while let Ok(count @ 1..) = from.read(&mut slice)
            && to.write_all(&slice[..count]).is_ok()
        {
            thread::sleep(Duration::from_micros((count * 1_000_000 / bytes_per_s) as u64));
        }
        let _ = to.shutdown(Shutdown::Write);
    };
    thread::spawn(move || {
        let (near, far) = (listener.accept().unwrap().0, dial_with_small_buffer(target));
        thread::scope(|scope| {
            scope.spawn(|| relay(&near, &far));
            relay(&far, &near);
        });
    });
    address
}

fn dial_with_small_buffer(target: SocketAddr) -> TcpStream {
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    socket.set_recv_buffer_size(16 * 1024).unwrap();
    socket.connect(&target.into()).unwrap();
    socket.into()
}

/// Connects a client with a 3 s keep-alive, so it may be silent for 4.5 s.
fn device<S: Read + Write>(stream: S, id: &str) -> Client<S> {
    let mut client = Client::over(stream, V5);
    client.handshake(&Connect { keep_alive_s: 3, ..client::clean(id) }).unwrap();
    client
}

trait Stream: Read + Write {}
impl<S: Read + Write> Stream for S {}

/// Runs `test` over TCP, TLS and WebSocket concurrently, each through its own throttled proxy.
fn on_every_transport(
    bytes_per_s: usize,
    test: impl Fn(&TestBroker, &str, Client<Box<dyn Stream>>) + Sync,
) {
    let (dir, authority) = (tempfile::tempdir().unwrap(), Authority::new());
    let tls = authority.write(dir.path());
    let broker = TestBroker::with(|config| {
        config.listeners = vec![
            listener("tcp", Transport::Tcp),
            listener("tls", Transport::Tls(tls)),
            listener("ws", Transport::Ws(WsConfig::default())),
        ];
        for listener in &mut config.listeners {
            listener.packet_bytes_max = 16 << 20;
        }
    });
    let run = |name| {
        let address = line(broker.address_of(name), bytes_per_s);
        let stream: Box<dyn Stream> = match name {
            "tcp" => Box::new(TcpStream::connect(address).unwrap()),
            "tls" => Box::new(authority.dial(address, None)),
            _ => Box::new(WebSocket::dial(address)),
        };
        test(&broker, name, device(stream, name));
    };
    thread::scope(|scope| {
        for name in ["tcp", "tls", "ws"] {
            let run = &run;
            scope.spawn(move || run(name));
        }
    });
}

/// Sends one large message over each slow transport to a client that sends nothing meanwhile.
fn download(bytes: usize, bytes_per_s: usize) {
    on_every_transport(bytes_per_s, |broker, name, mut device| {
        device.try_subscribe(name, 0).unwrap();
        let mut server = client::v5(broker.address_of("tcp"), &format!("server-{name}"));
        server.publish_raw(0, name, 0, &vec![7; bytes]).unwrap();
        assert_eq!(device.read_publish().unwrap().payload.len(), bytes);
        device.expect_idle().unwrap();
    });
}

#[test]
fn slow_download_from_the_kernel_buffer_causes_no_keep_alive_timeout() {
    download(200_000, 25_000);
}

#[test]
fn slow_download_from_a_full_output_buffer_causes_no_keep_alive_timeout() {
    download(8_000_000, 800_000);
}

/// Over TLS the packet is a single record, which the broker cannot read until it is complete.
#[test]
fn slow_upload_of_one_packet_causes_no_keep_alive_timeout() {
    on_every_transport(2_000, |_, name, mut device| {
        device.publish_raw(2, name, 1, &[7; 14_000]).unwrap();
        // Retry, because each read times out after 5 s.
        let puback = std::iter::repeat_with(|| device.read_frame()).take(10).find_map(Result::ok);
        assert_eq!(puback.flatten().map(|frame| frame.first), Some(0x40), "{name}");
    });
}

#[test]
fn hung_client_is_disconnected_although_its_kernel_still_sends_tcp_acks() {
    let broker = TestBroker::start();
    let mut frozen = device(TcpStream::connect(broker.address()).unwrap(), "frozen");
    frozen.try_subscribe("t", 0).unwrap();
    let mut server = client::v5(broker.address(), "server");
    eventually("the disconnect", || {
        server.publish_raw(0, "t", 0, b"x").unwrap();
        broker.handle.metrics().closed_keep_alive.get() == 1
    });
}

#[test]
fn a_client_that_pings_and_does_not_read_is_closed() {
    let broker = TestBroker::with(|config| config.listeners[0].packet_bytes_max = 16 << 20);
    let mut stuck = device(dial_with_small_buffer(broker.address()), "stuck");
    stuck.try_subscribe("t", 0).unwrap();
    client::v5(broker.address(), "server").publish_raw(0, "t", 0, &vec![7; 8_000_000]).unwrap();
    eventually("the disconnect", || {
        let _ = stuck.stream().write_all(&[0xc0, 0]);
        broker.handle.metrics().closed_slow.get() == 1
    });
}
