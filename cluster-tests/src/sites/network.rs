//! The network between the sites and their hub.

use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;

use anyhow::{Result, ensure};

use crate::chaos::netns;
use crate::harness::{Fault, FaultProxy};

const HUB: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 1);

pub(super) enum Network {
    /// A Linux network bridge in the test suite's network namespace, and a firewalled namespace for
    /// each site.
    Namespaces,
    /// Sites reach each hub node through a fault-injecting proxy on loopback. Unlike network
    /// namespaces, this needs no privileges.
    Loopback(Vec<FaultProxy>),
}

impl Network {
    /// Sets up the network, and returns it with the hub's IP address.
    pub(super) fn new() -> Result<(Self, Ipv4Addr)> {
        if !netns::inside() {
            return Ok((Self::Loopback(Vec::new()), Ipv4Addr::LOCALHOST));
        }
        shell(&format!(
            "ip link add name wan address 02:00:00:00:00:01 type bridge\n\
             ip addr add {HUB}/16 dev wan\nip link set dev wan up"
        ))?;
        Ok((Self::Namespaces, HUB))
    }

    /// The address that a site must dial to reach the hub's `listener`.
    pub(super) fn route_to(&mut self, listener: SocketAddr) -> Result<SocketAddr> {
        let Self::Loopback(proxies) = self else { return Ok(listener) };
        let proxy = FaultProxy::start(listener)?;
        let address = proxy.address();
        proxies.push(proxy);
        Ok(address)
    }

    /// Starts or ends an outage, which silently blocks traffic in both directions.
    pub(super) fn set_cut(&self, is_cut: bool) -> Result<()> {
        match self {
            Self::Namespaces if is_cut => shell(
                "nft 'table inet cut {
                   chain in { type filter hook input priority 0; iifname wan drop; }
                   chain out { type filter hook output priority 0; oifname wan drop; }
                 }'",
            )?,
            Self::Namespaces => shell("nft delete table inet cut")?,
            Self::Loopback(all) if is_cut => all.iter().for_each(|one| one.set(Fault::partition())),
            Self::Loopback(all) => all.iter().for_each(FaultProxy::heal),
        }
        Ok(())
    }
}

pub(super) fn address_of(number: u16) -> Ipv4Addr {
    Ipv4Addr::from(HUB.to_bits() + 1 + u32::from(number))
}

/// Connects the network namespace of this site's process to the network bridge in the namespace of
/// its parent process.
pub(super) fn plug_in(number: u16) -> Result<()> {
    let (suite, own) = (std::os::unix::process::parent_id(), address_of(number));
    shell(&format!(
        "ip link add name uplink type veth peer name site{number} netns {suite}
         nsenter --net --target {suite} ip link set dev site{number} master wan up
         ip addr add {own}/16 dev uplink; ip link set dev uplink up; ip link set dev lo up
         nft 'table inet firewall {{ chain in {{ type filter hook input priority 0; policy drop
           iifname lo accept; ct state established,related accept; }}; }}'"
    ))
}

fn shell(script: &str) -> Result<()> {
    let output = Command::new("sh").args(["-ec", script]).output()?;
    ensure!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
