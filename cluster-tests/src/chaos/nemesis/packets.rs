//! N7: makes the kernel drop packets. TCP retransmits them with growing delays.
//!
//! This needs a private network namespace (`--netns`), so that the nftables rules affect nothing
//! else.

use std::process::Command;
use std::thread;

use anyhow::Context as _;
use serde_json::json;

use super::{Act, around, result_text};
use crate::chaos::netns;
use crate::chaos::plan::Target;

impl Act<'_> {
    pub(super) fn loss(&self, target: Target, percent: u8) {
        let place = self.place(target);
        let ports = self.arena.grid.ports(around(place, true));
        self.begin(&[place]);
        let table = format!("chaos{}", self.number);
        let set = drop_some(&table, &ports, percent);
        thread::sleep(self.time);
        let lost = lost(&table);
        let lifted = nft(&format!("delete table inet {table}"));
        let effective = set.is_ok() && lifted.is_ok() && lost.as_ref().is_ok_and(|n| *n > 0);
        let text =
            |result: anyhow::Result<_>| result_text(result.map_err(|error| format!("{error:#}")));
        let packets = lost.unwrap_or(0);
        self.end(
            effective,
            json!({"packets_lost": packets, "set": text(set), "lifted": text(lifted.map(drop))}),
        );
    }
}

fn drop_some(table: &str, ports: &[u16], percent: u8) -> anyhow::Result<()> {
    anyhow::ensure!(netns::inside(), "lost packets (N7) need --netns");
    let ports: Vec<String> = ports.iter().map(u16::to_string).collect();
    let rule = |side: &str| {
        format!(
            "add rule inet {table} input tcp {side} {{ {} }} numgen random mod 100 < {percent} counter drop\n",
            ports.join(", ")
        )
    };
    let rules = format!(
        "add table inet {table}\n\
         add chain inet {table} input {{ type filter hook input priority 0 ; }}\n{}{}",
        rule("dport"),
        rule("sport")
    );
    nft(&rules).map(drop)
}

/// The number of packets that the nftables `table` has dropped.
fn lost(table: &str) -> anyhow::Result<u64> {
    let text = nft(&format!("list table inet {table}"))?;
    let mut words = text.split_whitespace();
    let mut sum = 0;
    while words.any(|word| word == "packets") {
        sum += words.next().and_then(|count| count.parse::<u64>().ok()).unwrap_or(0);
    }
    Ok(sum)
}

fn nft(rules: &str) -> anyhow::Result<String> {
    let output = Command::new("nft").arg(rules).output().context("nft cannot be started")?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    anyhow::ensure!(output.status.success(), "nft: {}", text(&output.stderr).trim());
    Ok(text(&output.stdout))
}
