//! How a cluster begins: once.

use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::time::Duration;

use cluster_tests::harness::{Node, command, eventually, free_port, on_node};

use crate::{SETTLE, healthy, members, name, node, refused, wipe};

/// The command on the machine of a node that waits, without a key.
fn cluster(node: &Node, words: &[&str], code: i32) -> anyhow::Result<String> {
    let dir = node.data_dir().display().to_string();
    let words = [&["cluster"], words, &["--data-dir", &dir, "--timeout", "30s"]].concat();
    let (out, err) = command(&words, &[], b"", code)?;
    Ok(format!("{out}\n{err}"))
}

/// Three nodes with the same flags but their names; members talk TLS, known by one secret.
fn alike(dir: &Path) -> anyhow::Result<Vec<Node>> {
    let (secret, _) = command(&["cluster", "secret"], &[], b"", 0)?;
    let ports = [free_port()?, free_port()?, free_port()?];
    let seeds = ports.map(|port| port.to_string()).join(",");
    let flags = ["--join", &seeds, "--join-token", &secret, "--allow-anonymous"];
    let mut nodes = Vec::new();
    for (number, port) in ports.into_iter().enumerate() {
        let mut node = node(dir, number + 1, "alike", &flags)?;
        node.options.listen_cluster = Some(port);
        nodes.push(node);
    }
    Ok(nodes)
}

// J8, J4
#[test]
fn nodes_with_the_same_flags_become_one_cluster_on_one_word_and_never_a_second()
-> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut nodes = alike(dir.path())?;
    nodes[0].spawn()?;
    nodes[1].spawn()?;
    let waits = |node: &Node| {
        let way_in = node.data_dir().join("waiting.json");
        eventually(SETTLE, || Ok(std::fs::read(&way_in)?)).map(drop)
    };
    waits(&nodes[0])?;
    // The third may have a cluster, as far as anybody knows.
    let silent = cluster(&nodes[0], &["init"], 1)?;
    assert!(silent.contains("does not answer") && silent.contains("--alone"), "{silent}");
    nodes[2].spawn()?;
    waits(&nodes[2])?;
    eventually(SETTLE, || cluster(&nodes[0], &["init"], 0))?;
    for node in &mut nodes {
        node.wait_ready()?;
    }
    healthy(&nodes[2])?;
    let (_, again) = on_node(&nodes[1], &["cluster", "init"], 0)?;
    assert!(again.contains("already"), "{again}");

    // The third votes a moment after it is let in; without it two of three decide nothing.
    eventually(SETTLE, || {
        let status = nodes[1].rest().get("/status")?.expect(200)?;
        anyhow::ensure!(status["failures_tolerated"] == 1, "{status}");
        Ok(())
    })?;

    // The first one loses its disk, and whoever set the cluster up does it again.
    nodes[0].kill();
    wipe(&nodes[0])?;
    nodes[0].spawn()?;
    refused(&mut nodes[0], "cluster remove n1@127.0.0.1")?;
    assert_eq!(members(&nodes[1])?, [name(1), name(2), name(3)], "nothing changed");
    eventually(SETTLE, || on_node(&nodes[1], &["cluster", "remove", &name(1), "--yes"], 0))?;
    nodes[0].start()?;
    healthy(&nodes[0])?;
    assert_eq!(members(&nodes[0])?, [name(1), name(2), name(3)]);
    Ok(())
}

#[test]
fn a_node_that_has_waited_never_lets_go_of_its_api_port() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut alone = node(dir.path(), 1, "holds", &[])?;
    alone.spawn()?;
    let api = eventually(SETTLE, || {
        let way_in = std::fs::read(alone.data_dir().join("waiting.json"))?;
        let way_in: serde_json::Value = serde_json::from_slice(&way_in)?;
        Ok(way_in["api"]
            .as_str()
            .unwrap_or_default()
            .replace("http://", "")
            .parse::<SocketAddr>()?)
    })?;
    std::thread::scope(|scope| {
        let founding = scope.spawn(|| cluster(&alone, &["init"], 0));
        while !founding.is_finished() {
            anyhow::ensure!(TcpListener::bind(api).is_err(), "another program could take {api}");
            std::thread::sleep(Duration::from_millis(1));
        }
        founding.join().expect("the command does not panic")
    })?;
    alone.wait_ready()?;
    assert_eq!(alone.addresses().api, api);
    Ok(())
}

/// A first node that makes the cluster by its flag, and others that join it.
fn founded_by_flag(dir: &Path, count: usize, security: &[&str]) -> anyhow::Result<Vec<Node>> {
    let port = free_port()?;
    let seed = port.to_string();
    let mut nodes = Vec::new();
    for number in 1..=count {
        let way = if number == 1 { &["--init"][..] } else { &["--join", &seed] };
        nodes.push(node(dir, number, "by-flag", &[way, security].concat())?);
    }
    // Where the others know it.
    nodes[0].options.listen_cluster = Some(port);
    for node in &mut nodes {
        node.start()?;
    }
    healthy(&nodes[count - 1])?;
    Ok(nodes)
}

/// Members know each other by a secret that the operator gave them.
fn by_secret(count: usize) -> anyhow::Result<(tempfile::TempDir, Vec<Node>)> {
    let dir = tempfile::tempdir()?;
    let (secret, _) = command(&["cluster", "secret"], &[], b"", 0)?;
    let security = ["--join-token", &secret, "--allow-anonymous"];
    let nodes = founded_by_flag(dir.path(), count, &security)?;
    Ok((dir, nodes))
}

#[test]
fn a_first_node_that_lost_its_disk_serves_nobody_and_says_how_it_comes_back() -> anyhow::Result<()>
{
    let dir = tempfile::tempdir()?;
    let mut nodes = founded_by_flag(dir.path(), 3, &["--dev"])?;
    nodes[0].kill();
    wipe(&nodes[0])?;
    nodes[0].spawn()?;
    refused(&mut nodes[0], "founded a second cluster and serves nobody")?;
    let log = nodes[0].log();
    let seed = [&nodes[1], &nodes[2]].map(|node| format!("--join {}", node.addresses().cluster));
    assert!(log.contains("spanmq cluster remove n1@127.0.0.1 --yes"), "{log}");
    assert!(seed.iter().any(|seed| log.contains(seed)), "{log}");
    // Whatever starts it again.
    nodes[0].spawn()?;
    refused(&mut nodes[0], "so it serves nobody")?;
    assert_eq!(members(&nodes[1])?, [name(1), name(2), name(3)], "nothing changed");

    // As it says.
    on_node(&nodes[1], &["cluster", "remove", &name(1), "--yes"], 0)?;
    wipe(&nodes[0])?;
    let seed = nodes[1].addresses().cluster.to_string();
    nodes[0].options.flags.splice(..1, ["--join".to_owned(), seed]);
    nodes[0].start()?;
    healthy(&nodes[0])?;
    assert_eq!(members(&nodes[0])?, [name(1), name(2), name(3)]);
    Ok(())
}

#[test]
fn one_of_two_that_lost_its_disk_hears_so_from_the_other_which_decides_nothing_alone()
-> anyhow::Result<()> {
    let (_dir, mut nodes) = by_secret(2)?;
    nodes[0].kill();
    wipe(&nodes[0])?;
    nodes[0].spawn()?;
    refused(&mut nodes[0], "founded a second cluster and serves nobody")?;
    // The operator keeps the new one, with the command that the next start prints.
    let folder = nodes[0].data_dir().display().to_string();
    nodes[0].spawn()?;
    refused(&mut nodes[0], &format!("`spanmq cluster recover --data-dir {folder}`"))?;
    command(&["cluster", "recover", "--data-dir", &folder, "--yes"], &[], b"", 0)?;
    nodes[0].start()?;
    eventually(SETTLE, || {
        let told = nodes[1].log().contains("another cluster with the same name");
        anyhow::ensure!(told, "they have not met yet");
        Ok(())
    })?;
    assert_eq!(members(&nodes[0])?, [name(1)]);
    Ok(())
}

#[test]
fn a_removed_member_may_make_a_cluster_of_its_own_with_the_same_name() -> anyhow::Result<()> {
    let (_dir, mut nodes) = by_secret(3)?;
    on_node(&nodes[0], &["cluster", "leave", "--yes", "--timeout", "30s"], 0)?;
    assert_eq!(nodes[0].wait_exit(SETTLE)?.0, Some(0));
    wipe(&nodes[0])?;
    nodes[0].start()?;
    // They come back with logs in which it may still be a member.
    for number in [1, 2] {
        nodes[number].kill();
    }
    for number in [1, 2] {
        nodes[number].spawn()?;
    }
    for number in [1, 2] {
        nodes[number].wait_ready()?;
    }
    healthy(&nodes[1])?;
    assert_eq!(members(&nodes[0])?, [name(1)]);
    assert_eq!(members(&nodes[1])?, [name(2), name(3)]);
    assert!(!nodes[0].log().contains("second cluster"), "{}", nodes[0].log());
    Ok(())
}

// J1
#[test]
fn nodes_started_at_once_find_each_other_also_when_the_first_is_slow() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let port = free_port()?;
    let seed = port.to_string();
    let mut first = node(dir.path(), 1, "at-once", &["--dev", "--init"])?;
    first.options.listen_cluster = Some(port);
    let join = ["--dev", "--join", &seed];
    let mut others =
        [node(dir.path(), 2, "at-once", &join)?, node(dir.path(), 3, "at-once", &join)?];
    for other in &mut others {
        other.spawn()?;
    }
    // They are at it before there is anybody to ask.
    for other in &others {
        let way_in = other.data_dir().join("waiting.json");
        eventually(SETTLE, || Ok(std::fs::read(&way_in)?))?;
    }
    first.start()?;
    for other in &mut others {
        other.wait_ready()?;
    }
    healthy(&others[1])?;
    assert_eq!(members(&first)?.len(), 3);
    // Members tell where their API is.
    let api = others[1].addresses().api.to_string();
    eventually(SETTLE, || {
        let told = first.rest().get("/nodes/n3@127.0.0.1")?.expect(200)?;
        anyhow::ensure!(told["api_addr"] == *api, "{told}");
        Ok(())
    })
}

// J2, J6
#[test]
fn two_clusters_of_one_name_stay_two_whatever_is_said() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut first = node(dir.path(), 1, "twice", &["--dev", "--init"])?;
    let mut second = node(dir.path(), 2, "twice", &["--dev", "--init"])?;
    first.start()?;
    second.start()?;
    let seed = first.addresses().cluster.to_string();
    let (_, refusal) = on_node(&second, &["cluster", "join", &seed], 1)?;
    assert!(refusal.contains("already") && refusal.contains("empty data folder"), "{refusal}");
    second.stop()?;
    second.options.flags = ["--dev", "--join", &seed].map(str::to_owned).to_vec();
    second.start()?;
    assert!(second.log().contains("--init and --join are ignored"), "{}", second.log());
    assert_eq!(members(&first)?, [name(1)]);
    assert_eq!(members(&second)?, [name(2)]);
    Ok(())
}

#[test]
fn a_node_that_waits_without_flags_is_told_to_join() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut first = node(dir.path(), 1, "told", &["--init"])?;
    first.start()?;
    let seed = first.addresses().cluster.to_string();
    let (token, _) = on_node(&first, &["cluster", "token"], 0)?;
    let mut second = node(dir.path(), 2, "told", &[])?;
    second.spawn()?;
    eventually(SETTLE, || Ok(std::fs::read(second.data_dir().join("waiting.json"))?))?;
    let refusal = cluster(&second, &["join", &seed, "--join-token", "spanmq-join-x"], 1)?;
    assert!(refusal.contains("token"), "{refusal}");
    cluster(&second, &["join", &seed, "--join-token", &token], 0)?;
    second.wait_ready()?;
    healthy(&second)?;
    assert_eq!(members(&first)?, [name(1), name(2)]);
    Ok(())
}
