//! A remote that counts only whole packets for the keep-alive, as EMQX does.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use cluster_tests::harness::Fault;

use crate::*;

/// Passes a client's packets to the broker, until one takes more than 1.5 times the keep-alive.
fn pass_whole_packets(near: &mut TcpStream, far: &mut TcpStream) -> Result<()> {
    let mut limit = None;
    loop {
        let (began, mut packet) = (Instant::now(), vec![0]);
        let mut read = |bytes: &mut [u8]| {
            bytes.chunks_mut(512).try_for_each(|part| {
                near.read_exact(part)?;
                ensure!(limit.is_none_or(|limit| began.elapsed() < limit), "keep-alive timeout");
                Ok(())
            })
        };
        read(&mut packet)?;
        let mut length = 0;
        for shift in [0, 7, 14, 21] {
            let mut byte = [0];
            read(&mut byte)?;
            packet.extend(byte);
            length += usize::from(byte[0] & 0x7F) << shift;
            if byte[0] < 0x80 {
                break;
            }
        }
        let mut body = vec![0; length];
        read(&mut body)?;
        if limit.is_none() {
            limit =
                Some(Duration::from_millis(1_500) * u16::from_be_bytes([body[8], body[9]]).into());
        }
        far.write_all(&[packet, body].concat())?;
    }
}

fn strict_front(broker: u16) -> Result<std::net::SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    std::thread::spawn(move || -> Result<()> {
        loop {
            let (mut near, mut far) =
                (listener.accept()?.0, TcpStream::connect(("127.0.0.1", broker))?);
            let mut back = (far.try_clone()?, near.try_clone()?);
            std::thread::spawn(move || std::io::copy(&mut back.0, &mut back.1));
            std::thread::spawn(move || {
                let _ = pass_whole_packets(&mut near, &mut far);
                [near, far].map(|it| it.shutdown(Shutdown::Both))
            });
        }
    });
    Ok(address)
}

#[test]
fn message_that_outlasts_the_keep_alive_arrives_on_a_later_connection() -> Result<()> {
    let hub = single(HUB)?;
    let line = FaultProxy::line(strict_front(port(&hub))?)?;
    let mut subscriber = listener(port(&hub), "up/#")?;
    let settings = json!({ "mqtt": { "keepalive": "4s" }, "compression": "off" });
    let site = site(line.address().port(), settings)?;
    line.set(Fault::bandwidth(20_000));
    let (mut camera, picture) = (client(port(&site))?, vec![7; 200_000]);
    camera.publish("up/picture", &picture, 1)?;
    camera.publish("up/state", b"done", 1)?;
    let first = subscriber.receive(2 * SETTLE)?;
    ensure!(
        matches!(first, Some(cluster_tests::client::Packet::Publish { payload, .. }) if payload == picture)
    );
    ensure!(subscriber.payload()? == b"done");
    ensure!(
        line.effects.connections.load(Ordering::Relaxed) > 1,
        "the keep-alive was not enforced"
    );
    Ok(())
}
