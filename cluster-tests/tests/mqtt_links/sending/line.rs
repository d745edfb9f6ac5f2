//! The line between a site and its remote, for every kind of link.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use cluster_tests::harness::Fault;

use super::remotes::{Linked, Remote};
use crate::*;

#[derive(Debug, Clone, Copy)]
pub(super) enum Line {
    Clear,
    Cut,
    /// Carries this many bytes a second.
    Slow(u32),
    /// Has a round trip of 40 ms. The line to Kafka's mock cluster has no delay.
    Long,
}

impl Linked {
    pub(super) fn line(&mut self, line: Line) -> Result<()> {
        if let Remote::Kafka(kafka) = &mut self.remote {
            return match line {
                Line::Clear | Line::Long => {
                    ["up", "rate 0"].iter().try_for_each(|it| kafka.command(it))
                }
                Line::Cut => kafka.command("down"),
                Line::Slow(rate) => kafka.command(&format!("rate {rate}")),
            };
        }
        let fault = match line {
            Line::Clear => Fault::default(),
            Line::Cut => Fault::reset(),
            Line::Slow(rate) => Fault::bandwidth(rate),
            Line::Long => Fault { delay: Duration::from_millis(20), ..Fault::default() },
        };
        self.proxy.iter().for_each(|proxy| proxy.set(fault));
        Ok(())
    }

    /// The bytes that have crossed in both directions.
    pub(super) fn bytes_on_the_line(&mut self) -> Result<u64> {
        match &mut self.remote {
            Remote::Kafka(kafka) => Ok(kafka.traffic()?.iter().sum()),
            _ => Ok(self.proxy.iter().map(|it| it.effects.bytes.load(Relaxed)).sum()),
        }
    }

    /// The connections that the link has opened, unless it leads to Kafka.
    pub(super) fn connections(&self) -> usize {
        self.proxy.iter().map(|it| it.effects.connections.load(Relaxed) as usize).sum()
    }

    /// The requests that the remote has got, if its protocol has batches.
    pub(super) fn requests(&mut self) -> Result<Option<usize>> {
        match &mut self.remote {
            Remote::Hub(..) => Ok(None),
            Remote::Http(receiver) => Ok(Some(receiver.requests().len())),
            Remote::Kafka(kafka) => kafka.produce_requests().map(Some),
        }
    }
}

/// Starts a proxy for `hub` that lowers the Receive Maximum in each CONNACK from 4,096 to 4.
pub(super) fn with_small_window(hub: SocketAddr) -> Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    std::thread::spawn(move || -> Result<()> {
        loop {
            let (mut near, mut far) = (listener.accept()?.0, TcpStream::connect(hub)?);
            [&near, &far].into_iter().try_for_each(|it| it.set_nodelay(true))?;
            let mut forth = (near.try_clone()?, far.try_clone()?);
            std::thread::spawn(move || std::io::copy(&mut forth.0, &mut forth.1));
            std::thread::spawn(move || {
                let mut connack = [0; 1_024];
                let length = far.read(&mut connack)?;
                if let Some(at) = connack.windows(3).position(|it| it == [0x21, 0x10, 0]) {
                    connack[at..at + 3].copy_from_slice(&[0x21, 0, 4]);
                }
                near.write_all(&connack[..length])?;
                std::io::copy(&mut far, &mut near)
            });
        }
    });
    Ok(address)
}
