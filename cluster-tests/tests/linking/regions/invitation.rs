//! Regions are set up and shown on the command line.

use anyhow::Result;
use cluster_tests::harness::links::link_becomes;
use cluster_tests::harness::{Cluster, WAIT_TIMEOUT, eventually, on_node, users};

use super::{SESSION_TAKEN_OVER, active, both_keys, connack_becomes, connect, login};
use crate::invitations::{accept, beside_the_release, invite, link, production};

/// Waits until the output or the warnings of `spanmq WORDS` contain `part`.
fn prints(at: &Cluster, words: &[&str], part: &str) -> Result<()> {
    eventually(WAIT_TIMEOUT, || {
        let output = <[String; 2]>::from(on_node(&at.nodes[0], words, 0)?).join("\n");
        anyhow::ensure!(output.contains(part), "no {part:?} in\n{output}");
        Ok(())
    })
}

#[test]
fn invitation_sets_up_both_regions_and_the_commands_show_a_move() -> Result<()> {
    let (us, eu) = (production("us", 1)?, production("eu", 1)?);
    users::import(&us.nodes[0].rest(), &["truck-1"])?;
    let flags = "--topic fleet/# --region-clients truck- --logins-from us";
    accept(&eu, &invite(&us, &format!("eu --cluster {flags}"))?)?;
    for (at, remote) in [(&us, "eu"), (&eu, "us")] {
        active(at, remote)?;
        assert_eq!(link_becomes(at, remote, |_| true)?["region"], both_keys());
    }
    prints(&eu, &["link", "show", "us"], "from us, copies: 1, compared")?;
    prints(&eu, &["link", "show", "us"], "active, lag:")?;

    let device = login("truck-1").persistent();
    let mut old = connect(&us, &device)?;
    active(&us, "eu")?;
    let _new = connect(&eu, &device)?;
    assert_eq!(old.read_until_closed()?, Some(SESSION_TAKEN_OVER));
    prints(&us, &["clients", "show", "truck-1"], "left for region eu")?;
    let (_, refusal) = on_node(&us.nodes[0], &["clients", "kick", "truck-1", "--yes"], 1)?;
    assert!(refusal.contains("kick it there. Its session here is deleted"), "{refusal}");

    on_node(&eu.nodes[0], &["users", "rm", "truck-1", "--yes"], 1)?;
    link(&eu, "edit us --no-logins-from", 0)?;
    prints(&eu, &["link", "show", "us"], "logins_from is not set here and us at the remote")?;
    eventually(WAIT_TIMEOUT, || on_node(&eu.nodes[0], &["users", "rm", "truck-1", "--yes"], 0))?;
    Ok(())
}

#[test]
fn invited_regions_share_logins_and_claims_if_one_runs_the_release() -> Result<()> {
    beside_the_release(["us", "eu"], |us, eu| {
        users::import(&us.nodes[0].rest(), &["truck-1"])?;
        let flags = "--topic fleet/# --region-clients truck- --logins-from us";
        accept(eu, &invite(us, &format!("eu --cluster {flags}"))?)?;
        active(us, "eu")?;
        active(eu, "us")?;
        let device = login("truck-1");
        connack_becomes(eu, &device, 0)?;
        active(eu, "us")?;
        let mut old = connect(us, &device)?;
        active(us, "eu")?;
        let _new = connect(eu, &device)?;
        assert_eq!(old.read_until_closed()?, Some(SESSION_TAKEN_OVER));
        Ok(())
    })
}
