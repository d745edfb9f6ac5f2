//! A damaged file is reported with its path, offset and repair command, and is never silently
//! discarded (N13). On a full disk, writes are refused and reads continue (P11).

use std::fs;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use cluster_tests::client::{Client, Connect};
use cluster_tests::harness::{
    Cluster, Node, NodeOptions, WAIT_TIMEOUT, binary, eventually, on_node,
};

use crate::disk_retries::disk;

fn keeper() -> Connect {
    Connect::new("keeper").persistent()
}

/// Returns a stopped node that has stored messages `0..=messages` for an offline client. The node
/// restarts before the last message, so that the earlier ones count as synced.
fn stored(messages: u16) -> anyhow::Result<Cluster> {
    let mut cluster = Cluster::start("single", 1)?;
    let node = &mut cluster.nodes[0];
    let (mut client, _) = Client::connect(node.mqtt_port(), &keeper())?;
    client.subscribe("q", 1)?;
    client.disconnect()?;
    let mut publisher = Client::simple(node.mqtt_port(), "pub")?;
    for number in 0..messages {
        assert_eq!(publisher.publish("q", &number.to_be_bytes(), 1)?, 0);
    }
    publisher.disconnect()?;
    node.stop()?;
    node.start()?;
    let mut publisher = Client::simple(node.mqtt_port(), "pub")?;
    assert_eq!(publisher.publish("q", &messages.to_be_bytes(), 1)?, 0);
    publisher.disconnect()?;
    node.stop()?;
    Ok(cluster)
}

/// Corrupts message `number` in the only journal file. Returns the path and the original bytes.
fn damage(node: &Node, number: u16) -> anyhow::Result<(PathBuf, Vec<u8>)> {
    let mut files: Vec<_> = fs::read_dir(node.data_dir().join("sessions"))?
        .map(|entry| entry.map(|entry| entry.path()))
        .collect::<Result<_, _>>()?;
    files.retain(|file| file.extension().is_some_and(|extension| extension == "seg"));
    assert_eq!(files.len(), 1, "{files:?}");
    let whole = fs::read(&files[0])?;
    let mut bytes = whole.clone();
    // A stored body starts with the topic and the payload: length 1, "q", length 2, number.
    let body = [&[1, b'q', 2][..], &number.to_be_bytes()].concat();
    let at = bytes.windows(body.len()).position(|window| window == body);
    bytes[at.expect("the body is in the store") + 4] ^= 0xFF;
    fs::write(&files[0], bytes)?;
    Ok((files.remove(0), whole))
}

pub(crate) fn repair(node: &Node, more: &[&str]) -> anyhow::Result<(Option<i32>, String)> {
    let out = Command::new(binary()?)
        .args(["repair", "--data-dir"])
        .arg(node.data_dir())
        .args(more)
        .output()?;
    let text = [out.stdout, out.stderr].concat();
    Ok((out.status.code(), String::from_utf8_lossy(&text).into_owned()))
}

#[test]
fn damaged_journal_is_reported_and_repair_keeps_intact_records() -> anyhow::Result<()> {
    let mut cluster = stored(50)?;
    let node = &mut cluster.nodes[0];
    assert_eq!(repair(node, &[])?.0, Some(0), "nothing is damaged yet");
    // Corrupt the last message, which could be mistaken for a torn write, then a middle one.
    for number in [50, 20] {
        let (file, whole) = damage(node, number)?;
        node.spawn()?;
        let (code, log) = node.wait_exit(Duration::from_secs(20))?;
        assert_eq!(code, Some(1), "{log}");
        for word in [&*file.to_string_lossy(), "offset", "spanmq repair"] {
            assert!(log.contains(word), "{word} is not in:\n{log}");
        }
        if number == 50 {
            fs::write(file, whole)?;
        }
    }

    let (code, text) = repair(node, &[])?;
    assert_eq!(code, Some(1), "{text}");
    assert!(text.contains("DAMAGED") && text.contains("1 records are lost"), "{text}");
    let (code, text) = repair(node, &["--apply"])?;
    assert_eq!(code, Some(0), "{text}");
    assert!(text.contains(".damaged-"), "{text}");

    node.start()?;
    assert!(repair(node, &[])?.1.contains("is running"), "refused on a running node");
    let (mut client, present) = Client::connect(node.mqtt_port(), &keeper())?;
    assert!(present);
    for number in (0..=50u16).filter(|number| *number != 20) {
        assert_eq!(client.payload()?, number.to_be_bytes());
    }
    Ok(())
}

#[test]
fn raft_log_without_its_first_entry_is_reported_and_not_repaired() -> anyhow::Result<()> {
    let mut cluster = stored(1)?;
    let node = &mut cluster.nodes[0];
    let file = node.data_dir().join("raft/raft/log/00000000000000000000.seg");
    let mut bytes = fs::read(&file)?;
    bytes[60] ^= 0xFF;
    fs::write(&file, &bytes)?;
    node.spawn()?;
    let (code, text) = node.wait_exit(Duration::from_secs(20))?;
    assert_eq!(code, Some(1));
    assert!(text.contains(&*file.to_string_lossy()) && text.contains("spanmq repair"), "{text}");
    let (code, text) = repair(node, &["--apply"])?;
    assert_eq!(code, Some(1), "{text}");
    assert!(text.contains("The Raft log is damaged"), "{text}");
    assert_eq!(fs::read(&file)?, bytes, "nothing was changed");
    Ok(())
}

/// A small private tmpfs, unmounted on drop. Needs root.
pub(crate) struct SmallDisk(tempfile::TempDir);

impl SmallDisk {
    pub(crate) fn new(megabytes: u32) -> anyhow::Result<Option<Self>> {
        let dir = tempfile::tempdir()?;
        let options = format!("size={megabytes}m");
        let mount = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &options, "tmpfs"])
            .arg(dir.path())
            .output()?;
        if !mount.status.success() {
            anyhow::ensure!(
                std::env::var_os("CI").is_none(),
                "CI must be able to mount: {}",
                String::from_utf8_lossy(&mount.stderr)
            );
            report("NOT TESTED: full disks, because only root can mount a small file system");
            return Ok(None);
        }
        Ok(Some(Self(dir)))
    }

    pub(crate) fn path(&self) -> &std::path::Path {
        self.0.path()
    }

    /// Uses up all free space.
    fn fill(&self) -> anyhow::Result<()> {
        let mut file = fs::File::create(self.0.path().join("filler"))?;
        let block = vec![1; 64 << 10];
        while file.write_all(&block).is_ok() {}
        while file.write_all(&block[..512]).is_ok() {}
        Ok(())
    }

    /// Writes the file of another program, so that only `bytes` stay free.
    pub(crate) fn leave_free(&self, bytes: u64) -> anyhow::Result<()> {
        let stat = Command::new("stat").args(["-f", "-c", "%a %S"]).arg(self.path()).output()?;
        let text = String::from_utf8(stat.stdout)?;
        let free = text.split_whitespace().map(str::parse::<u64>).product::<Result<u64, _>>()?;
        anyhow::ensure!(free > bytes, "only {free} bytes are free");
        Ok(fs::write(self.path().join("filler"), vec![1; usize::try_from(free - bytes)?])?)
    }

    pub(crate) fn free(&self) -> anyhow::Result<()> {
        Ok(fs::remove_file(self.0.path().join("filler"))?)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(self.0.path()).status();
    }
}

#[expect(clippy::print_stderr, reason = "a test that does nothing must say so")]
pub(crate) fn report(text: &str) {
    eprintln!("{text}");
}

pub(crate) fn node_on(disk: &SmallDisk, config: &str) -> anyhow::Result<Node> {
    let options = NodeOptions {
        name: "n1@127.0.0.1".into(),
        cluster: "full".into(),
        flags: ["--dev", "--init"].map(String::from).to_vec(),
        config: Some(config.into()),
        ..NodeOptions::default()
    };
    Node::new(&disk.0.path().join("n1"), options)
}

/// Publishes until a refusal and returns its reason code. Preallocated space is used up first.
fn until_refused(mut publish: impl FnMut() -> anyhow::Result<u8>) -> anyhow::Result<u8> {
    for _ in 0..10_000 {
        let code = publish()?;
        if code != 0 {
            return Ok(code);
        }
    }
    anyhow::bail!("the disk is not full")
}

fn expect_disk_full_status(node: &Node) -> anyhow::Result<()> {
    eventually(Duration::from_secs(10), || {
        let ready = node.rest().get("/readyz")?;
        anyhow::ensure!(ready.status == 503 && ready.text.contains("the disk is full"));
        let alarms = node.rest().get("/alarms")?.expect(200)?;
        anyhow::ensure!(alarms.to_string().contains("disk_full"), "{alarms}");
        Ok(())
    })
}

fn works_again(node: &mut Node, publisher: &mut Client, keeper: &mut Client) -> anyhow::Result<()> {
    // Skip earlier messages: one that was refused for lack of space may still have been delivered.
    while keeper.payload()? != b"again" {}
    let mut late = Client::simple(node.mqtt_port(), "late")?;
    late.subscribe("late", 1)?;
    assert_eq!(publisher.publish("late", b"control writes work, too", 1)?, 0);
    assert_eq!(late.payload()?, b"control writes work, too");
    node.stop()?;
    node.start()
}

/// Checks that QoS 0 messages are delivered, and returns the publisher.
fn qos_0_flows(node: &Node) -> anyhow::Result<Client> {
    let mut publisher = Client::simple(node.mqtt_port(), "pub")?;
    let mut listener = Client::simple(node.mqtt_port(), "listener")?;
    listener.subscribe("t", 0)?;
    publisher.publish("t", b"qos 0 flows", 0)?;
    assert_eq!(listener.payload()?, b"qos 0 flows");
    Ok(publisher)
}

#[test]
fn full_disk_refuses_only_durable_writes_until_space_is_freed() -> anyhow::Result<()> {
    let Some(disk) = SmallDisk::new(64)? else { return Ok(()) };
    // Without a reserve, retained messages reach the Raft log until it cannot be written.
    let mut node = node_on(&disk, "limits.disk_reserve_bytes = 0")?;
    node.start()?;
    let (mut keeper, _) = Client::connect(node.mqtt_port(), &keeper())?;
    keeper.subscribe("q", 1)?;
    let mut listener = Client::simple(node.mqtt_port(), "listener")?;
    listener.subscribe("t", 0)?;
    let mut publisher = Client::simple(node.mqtt_port(), "pub")?;
    assert_eq!(publisher.publish("q", b"kept", 1)?, 0);
    assert_eq!(keeper.payload()?, b"kept");

    disk.fill()?;
    let body = vec![b'x'; 32 << 10];
    let refused = until_refused(|| {
        let code = publisher.publish("q", &body, 1)?;
        if code == 0 {
            assert!(keeper.payload()? == body, "unexpected message");
        }
        Ok(code)
    })?;
    assert_eq!(refused, 0x97, "quota exceeded");
    publisher.publish("t", b"qos 0 flows", 0)?;
    assert_eq!(listener.payload()?, b"qos 0 flows");
    assert_eq!(node.rest().get("/nodes")?.status, 200, "reads continue");
    // Retain messages until the Raft log's preallocated space is used up. The first entry that does
    // not fit waits for space, and later entries are refused.
    let mut stored = 0;
    let refused = until_refused(|| {
        stored += 1;
        // Continue after 0x80 (outcome unknown), which the write that waits for space gets.
        let code = publisher.publish_retained(&format!("kept/{stored}"), &body, 1)?;
        Ok(if matches!(code, 0x10 | 0x80) { 0 } else { code })
    })?;
    assert_eq!(refused, 0x97, "quota exceeded");
    expect_disk_full_status(&node)?;
    let link = serde_json::json!({"name": "away", "server": "127.0.0.1:1", "topics": []});
    let answer = node.rest().post("/cluster/links", &link)?;
    assert_eq!(answer.status, 507, "{}", answer.text);
    assert!(answer.text.contains("disk"), "{}", answer.text);

    drop((keeper, listener, publisher));
    node.stop()?;
    // Do not wait for `/readyz`, which fails as soon as the node notices its full disk.
    node.spawn()?;
    let mut publisher = eventually(Duration::from_secs(60), || qos_0_flows(&node))?;

    disk.free()?;
    let (mut keeper, present) =
        eventually(Duration::from_secs(20), || Client::connect(node.mqtt_port(), &self::keeper()))?;
    assert!(present);
    eventually(Duration::from_secs(20), || {
        anyhow::ensure!(node.rest().get("/readyz")?.status == 200, "not ready");
        let code = publisher.publish("q", b"again", 1)?;
        anyhow::ensure!(code == 0, "refused: {code:#x}");
        Ok(())
    })?;
    works_again(&mut node, &mut publisher, &mut keeper)
}

/// Fail points in the node's components that are restarted after a panic.
const PARTS: [&str; 7] = [
    "raft::members",
    "raft::lease",
    "raft::propose",
    "sessions::event",
    "heartbeats::gather",
    "housekeeping::look",
    "housekeeping::wills",
];

fn panics_at(node: &Node, point: &str) -> usize {
    node.log().matches(&format!("failpoint {point} panic")).count()
}

fn panic_at(node: &Node, point: &str, times: u8) -> anyhow::Result<()> {
    let actions = serde_json::json!({ "actions": format!("{times}*panic") });
    node.rest().put(&format!("/debug/fail-points/{point}"), &actions)?.expect(204)?;
    Ok(())
}

// A component's second panic proves that it was restarted after the first.
#[test]
fn node_components_restart_after_a_panic() -> anyhow::Result<()> {
    let mut cluster = Cluster::start("panics", 3)?;
    cluster.nodes.iter_mut().for_each(Node::disable_log_check);
    let node = &cluster.nodes[1];
    for point in PARTS {
        panic_at(node, point, 2)?;
    }
    // Change the membership to reach the `raft::members` fail point.
    on_node(&cluster.nodes[2], &["cluster", "leave", "--yes"], 0)?;
    // Set the fail point on both remaining nodes, because either may be the leader.
    let others = &cluster.nodes[..2];
    others.iter().try_for_each(|node| panic_at(node, "raft::entries", 1))?;
    let try_it = || -> anyhow::Result<()> {
        let mut client = Client::simple(node.mqtt_port(), "c")?;
        client.subscribe("t", 1)?;
        // A takeover through another node is an event of the session directory.
        Client::simple(cluster.nodes[0].mqtt_port(), "c").map(drop)
    };
    eventually(Duration::from_secs(40), || {
        // Trigger the fail points. Ignore errors: a panic refuses the client.
        let _ = try_it();
        let counts = PARTS.map(|point| panics_at(node, point));
        anyhow::ensure!(counts == [2; PARTS.len()], "{PARTS:?}: {counts:?}");
        let entries = others.iter().map(|node| panics_at(node, "raft::entries")).sum::<usize>();
        anyhow::ensure!(entries > 0, "no entry was made");
        Ok(())
    })?;
    eventually(Duration::from_secs(20), try_it)?;
    let mut subscriber = Client::simple(node.mqtt_port(), "s")?;
    subscriber.subscribe("t", 1)?;
    let mut publisher = Client::simple(cluster.nodes[0].mqtt_port(), "p")?;
    assert_eq!(publisher.publish("t", b"x", 1)?, 0);
    assert_eq!(subscriber.payload()?, b"x");
    let alarms = eventually(Duration::from_secs(10), || {
        let alarms = node.rest().get("/alarms")?.expect(200)?;
        anyhow::ensure!(alarms.to_string().contains("part_restarted"), "{alarms}");
        Ok(alarms)
    })?;
    assert!(!alarms.is_null());
    Ok(())
}

#[test]
fn peer_queue_resumes_from_its_spool_after_a_panic() -> anyhow::Result<()> {
    let mut cluster = Cluster::start_with("queue", 3, &NodeOptions::without_copies())?;
    cluster.nodes.iter_mut().for_each(Node::disable_log_check);
    let (mut client, _) = Client::connect(cluster.nodes[2].mqtt_port(), &keeper())?;
    client.subscribe("q", 1)?;
    cluster.nodes[2].kill();
    let mut publisher = Client::simple(cluster.nodes[0].mqtt_port(), "pub")?;
    for number in 0..20u8 {
        if number == 10 {
            panic_at(&cluster.nodes[0], "peers::queue", 1)?;
            assert_eq!(publisher.publish("q", b"met", 1)?, 0x80, "it was in memory only");
            assert_eq!(panics_at(&cluster.nodes[0], "peers::queue"), 1);
        }
        assert_eq!(publisher.publish("q", &[number], 1)?, 0, "message {number}");
    }
    cluster.nodes[2].start()?;
    let (mut client, present) = Client::connect(cluster.nodes[2].mqtt_port(), &keeper())?;
    assert!(present);
    for number in 0..20u8 {
        assert_eq!(client.payload()?, [number]);
    }
    client.expect_silence()
}

// Regression test: a starting node that loses the leader must retry instead of exiting.
#[test]
fn node_starts_although_the_leader_is_lost_during_startup() -> anyhow::Result<()> {
    let lost = ("FAILPOINTS".to_owned(), "node::seed=2*return->off".to_owned());
    let options = NodeOptions { env: vec![lost], ..NodeOptions::default() };
    let cluster = Cluster::start_with("single", 1, &options)?;
    eventually(WAIT_TIMEOUT, || {
        let log = cluster.nodes[0].log();
        let count = log.matches("the leader was lost before it answered").count();
        anyhow::ensure!(count == 2, "{log}");
        Ok(())
    })
}

#[test]
fn journal_writer_panic_stops_the_node_without_data_loss() -> anyhow::Result<()> {
    let mut cluster = Cluster::start("writer", 1)?;
    let node = &mut cluster.nodes[0];
    node.disable_log_check();
    let (mut client, _) = Client::connect(node.mqtt_port(), &keeper())?;
    client.subscribe("q", 1)?;
    client.disconnect()?;
    let mut publisher = Client::simple(node.mqtt_port(), "pub")?;
    assert_eq!(publisher.publish("q", b"kept", 1)?, 0);
    panic_at(node, "store::round", 1)?;
    assert!(publisher.publish("q", b"met", 1).is_err(), "it cannot be stored");
    let (code, log) = node.wait_exit(Duration::from_secs(20))?;
    assert_eq!(code, Some(70), "{log}");
    assert!(
        log.contains("the writer of the session journal has panicked; the node exits"),
        "{log}"
    );
    node.start()?;
    let (mut client, present) = Client::connect(node.mqtt_port(), &keeper())?;
    assert!(present);
    assert_eq!(client.payload()?, b"kept");
    Ok(())
}

#[test]
fn node_with_a_stalled_disk_still_receives_from_peers() -> anyhow::Result<()> {
    let cluster = Cluster::start("still", 3)?;
    let nodes = &cluster.nodes;
    for node in &nodes[1..] {
        let keeper = Connect::new(&format!("keeper-{}", node.mqtt_port())).persistent();
        let (mut client, _) = Client::connect(node.mqtt_port(), &keeper)?;
        client.subscribe("q", 1)?;
    }
    let mut listener = Client::simple(nodes[0].mqtt_port(), "listener")?;
    listener.subscribe("t", 0)?;
    let mut sender = Client::simple(nodes[1].mqtt_port(), "sender")?;
    let mut publisher = Client::simple(nodes[0].mqtt_port(), "pub")?;
    nodes.iter().try_for_each(|node| disk(node, "pause"))?;
    // Neither peer can store this message, so the first node must write it to both spools.
    let kept = std::thread::spawn(move || publisher.publish("q", b"kept", 1));
    let began = Instant::now();
    let mut number = 0u32;
    while began.elapsed() < Duration::from_secs(2) {
        sender.publish("t", &number.to_be_bytes(), 0)?;
        assert_eq!(listener.payload()?, number.to_be_bytes());
        number += 1;
    }
    nodes.iter().try_for_each(|node| disk(node, "off"))?;
    assert_eq!(kept.join().expect("the publisher does not panic")?, 0);
    Ok(())
}

#[test]
fn node_exits_when_its_data_folder_is_deleted() -> anyhow::Result<()> {
    let mut cluster = Cluster::start("gone", 1)?;
    let node = &mut cluster.nodes[0];
    node.disable_log_check();
    let (mut client, _) = Client::connect(node.mqtt_port(), &keeper())?;
    client.subscribe("q", 1)?;
    client.disconnect()?;
    let mut publisher = Client::simple(node.mqtt_port(), "pub")?;
    assert_eq!(publisher.publish("q", b"kept", 1)?, 0);
    fs::remove_dir_all(node.data_dir())?;
    // The publish is either refused or not acknowledged at all.
    assert!(!matches!(publisher.publish("q", b"lost", 1), Ok(0)), "it cannot be stored");
    let (code, log) = node.wait_exit(Duration::from_secs(20))?;
    assert_eq!(code, Some(70), "{log}");
    assert!(log.contains("FATAL"), "{log}");
    Ok(())
}
