//! One site. In a namespace it is run by a child process, whose standard input is the socket of the
//! site's device: nothing can dial in.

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

/// Open at each site, to show that the firewall keeps the hub out.
const OPEN_PORT: u16 = 1883;

/// Ends the site when dropped. Drop its device first.
pub(super) struct Plant {
    _cluster: Option<Cluster>,
    child: Option<Child>,
}

impl Plant {
    /// Also gives the connected device.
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
        let knock = TcpStream::connect_timeout(&open, Duration::from_millis(50));
        let is_dropped = knock.is_err_and(|error| error.kind() == ErrorKind::TimedOut);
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

/// The child process; it ends when the device disconnects.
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
