use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::channel;

use super::shared::POLL_PERIOD;
use super::*;

/// A layout in which `server` plays every node.
fn layout(server: &TcpListener) -> std::io::Result<Layout> {
    let ports = [[server.local_addr()?.port(); 3]; 2];
    Ok(Layout { mqtt: ports, api: ports, password: "p".into() })
}

/// Reads a packet that is shorter than 128 bytes, and returns its type.
fn read_packet(stream: &mut TcpStream) -> std::io::Result<u8> {
    let mut header = [0; 2];
    stream.read_exact(&mut header)?;
    stream.read_exact(&mut vec![0; header[1].into()])?;
    Ok(header[0] >> 4)
}

#[test]
fn subscriber_retries_after_a_refused_subscription() -> anyhow::Result<()> {
    let (connect, subscribe, disconnect) = (1, 8, 14);
    let server = TcpListener::bind("127.0.0.1:0")?;
    let traffic = Traffic::listen(layout(&server)?, Arc::default(), channel().0)?;
    // Accept one more connection than there are subscribers, so at least one is a reconnect.
    for stream in server.incoming().take(traffic.subscribers.len() + 1) {
        let mut stream = stream?;
        stream.set_read_timeout(Some(Duration::from_secs(120)))?;
        assert_eq!(read_packet(&mut stream)?, connect);
        stream.write_all(&[0x20, 3, 0, 0, 0])?;
        assert_eq!(read_packet(&mut stream)?, subscribe);
        stream.write_all(&[0x90, 4, 0, 1, 0, 0x80])?;
        assert_eq!(read_packet(&mut stream)?, disconnect);
    }
    assert!(!traffic.is_subscribed());
    // Close the listener first, or the subscribers would wait for a CONNACK before they stop.
    drop(server);
    drop(traffic);
    Ok(())
}

#[test]
fn publisher_reads_an_acknowledgement_that_arrives_after_publishing_has_stopped()
-> anyhow::Result<()> {
    let (connect, publish, disconnect) = (1, 3, 14);
    let server = TcpListener::bind("127.0.0.1:0")?;
    let shared = Arc::new(Shared::new(layout(&server)?, Arc::default(), channel().0));
    let truck = Truck::new(0, Duration::from_millis(1));
    let of_truck = shared.clone();
    spawn("truck", move || truck.drive(&of_truck))?;
    let (mut stream, _) = server.accept()?;
    stream.set_read_timeout(Some(Duration::from_secs(120)))?;
    assert_eq!(read_packet(&mut stream)?, connect);
    // A Receive Maximum of 2 stops the truck after its status and two positions.
    stream.write_all(&[0x20, 6, 0, 0, 3, 0x21, 0, 2])?;
    for _ in 0..3 {
        assert_eq!(read_packet(&mut stream)?, publish);
    }
    shared.publishing.store(false, Ordering::Relaxed);
    for id in [1, 2] {
        std::thread::sleep(2 * POLL_PERIOD);
        stream.write_all(&[0x40, 2, 0, id])?;
    }
    assert_eq!(read_packet(&mut stream)?, disconnect);
    assert_eq!(shared.ledger.lock().numbers(Instant::now()).acknowledged, 2);
    Ok(())
}
