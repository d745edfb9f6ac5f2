//! One site. With network namespaces, a child process runs it. The site's firewall drops inbound
//! connections, so the test's device client is connected through the child's standard input.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::os::fd::{AsFd as _, OwnedFd};
use std::process::{Child, Command};
use std::time::Duration;

use anyhow::{Result, ensure};

use super::network::{address_of, plug_in};
use crate::chaos::netns;
use crate::client::{Client, Connect, Packet, Version};
use crate::harness::{Cluster, on_node};

/// A port that each site listens on, to verify that its firewall blocks connections from the hub.
const OPEN_PORT: u16 = 1883;

/// A running site, which stops when dropped. Drop its device client first.
pub(super) struct Plant {
    _cluster: Option<Cluster>,
    child: Option<Child>,
}

impl Plant {
    /// Starts a site, and returns it with a device client that is connected to it.
    pub(super) fn start(number: u16, token: &str) -> Result<(Self, Client)> {
        if !netns::inside() {
            let cluster = accept(token)?;
            let device = Client::simple(cluster.nodes[0].mqtt_port(), "device")?;
            return Ok((Self { _cluster: Some(cluster), child: None }, device));
        }
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let mut device = Client::open(listener.local_addr()?.port(), Version::V5)?;
        let child = Command::new("unshare")
            .arg("--net")
            .arg(std::env::current_exe()?)
            .args(["site", &number.to_string(), token])
            .stdin(OwnedFd::from(listener.accept()?.0))
            .spawn()?;
        device.send(&Connect::new("device").encode())?;
        device.answer(|packet| matches!(packet, Packet::ConnAck { code: 0, .. }))?;
        let open = (address_of(number), OPEN_PORT).into();
        let attempt = TcpStream::connect_timeout(&open, Duration::from_millis(50));
        let is_dropped = attempt.is_err_and(|error| error.kind() == ErrorKind::TimedOut);
        ensure!(is_dropped, "site {number} does not drop inbound connections");
        Ok((Self { _cluster: None, child: Some(child) }, device))
    }
}

impl Drop for Plant {
    fn drop(&mut self) {
        let _ = self.child.as_mut().map(Child::wait);
    }
}

fn accept(token: &str) -> Result<Cluster> {
    let cluster = Cluster::start("plant", 1)?;
    on_node(&cluster.nodes[0], &["link", "accept", token], 0)?;
    Ok(cluster)
}

/// The body of a site's child process. It exits when the device client disconnects.
///
/// # Errors
/// When the network or the node cannot be set up.
pub fn serve_site(number: u16, token: &str) -> Result<()> {
    ensure!(netns::inside(), "only `cluster-tests sites` runs this command");
    plug_in(number)?;
    let _open = TcpListener::bind((address_of(number), OPEN_PORT))?;
    let cluster = accept(token)?;
    let node = TcpStream::connect((Ipv4Addr::LOCALHOST, cluster.nodes[0].mqtt_port()))?;
    let device = TcpStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    std::thread::scope(|scope| {
        for (mut from, mut to) in [(&node, &device), (&device, &node)] {
            scope.spawn(move || {
                let _ = to.set_nodelay(true).and_then(|()| io::copy(&mut from, &mut to));
                to.shutdown(Shutdown::Both)
            });
        }
    });
    Ok(())
}
