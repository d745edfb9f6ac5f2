//! Cluster bootstrap, which must happen only once for a set of nodes.

use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::time::Duration;

use cluster_tests::harness::{Node, command, eventually, free_port, on_node};

use crate::{SETTLE, healthy, members, name, node, refused, wipe};

/// Runs `spanmq cluster …` locally, without an API key, against a node that has no cluster yet.
fn cluster(node: &Node, words: &[&str], code: i32) -> anyhow::Result<String> {
    let dir = node.data_dir().display().to_string();
    let words = [&["cluster"], words, &["--data-dir", &dir, "--timeout", "30s"]].concat();
    let (out, err) = command(&words, &[], b"", code)?;
    Ok(format!("{out}\n{err}"))
}

/// Creates three nodes whose flags differ only in the name. They use TLS derived from a shared
/// secret.
fn identical_nodes(dir: &Path) -> anyhow::Result<Vec<Node>> {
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

// Scenarios J4 and J8 of docs/dev/chaos.md.
#[test]
fn cluster_init_forms_exactly_one_cluster_from_identical_nodes() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut nodes = identical_nodes(dir.path())?;
    nodes[0].spawn()?;
    nodes[1].spawn()?;
    let waits = |node: &Node| {
        let waiting_file = node.data_dir().join("waiting.json");
        eventually(SETTLE, || Ok(std::fs::read(&waiting_file)?)).map(drop)
    };
    waits(&nodes[0])?;
    // `init` is refused, because the unreachable third node might already have a cluster.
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

    // Wait until the third node is a voter. Before that, losing the first node would lose the
    // quorum.
    eventually(SETTLE, || {
        let status = nodes[1].rest().get("/status")?.expect(200)?;
        anyhow::ensure!(status["failures_tolerated"] == 1, "{status}");
        Ok(())
    })?;

    // The first node loses its disk, and is started again with the same flags.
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
fn node_that_asks_during_a_failed_cluster_init_joins_the_cluster_of_the_next() -> anyhow::Result<()>
{
    // This seed delays each `init`, and lets it fail unless it has `--alone`.
    let silent = TcpListener::bind("127.0.0.1:0")?;
    let (port, silent_address) = (free_port()?, silent.local_addr()?);
    std::thread::spawn(move || {
        silent.incoming().for_each(|_connection| std::thread::sleep(Duration::from_millis(600)))
    });
    let dir = tempfile::tempdir()?;
    let (secret, _) = command(&["cluster", "secret"], &[], b"", 0)?;
    let joining = |number, seed: SocketAddr| {
        let flags = ["--join", &seed.to_string(), "--join-token", &secret, "--allow-anonymous"];
        node(dir.path(), number, "retried", &flags)
    };
    let mut nodes = [joining(1, silent_address)?, joining(2, port)?];
    nodes[0].options.listen_cluster = Some(port);
    for node in &mut nodes {
        node.spawn()?;
        eventually(SETTLE, || Ok(std::fs::read(node.data_dir().join("waiting.json"))?))?;
    }
    let refusal = cluster(&nodes[0], &["init"], 1)?;
    assert!(refusal.contains("does not answer"), "{refusal}");
    cluster(&nodes[0], &["init", "--alone"], 0)?;
    for node in &mut nodes {
        node.wait_ready()?;
    }
    assert_eq!(members(&nodes[1])?, [name(1), name(2)]);
    Ok(())
}

#[test]
fn node_without_a_cluster_keeps_its_api_port_bound_during_cluster_init() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut alone = node(dir.path(), 1, "holds", &[])?;
    alone.spawn()?;
    let api = eventually(SETTLE, || {
        let waiting_file = std::fs::read(alone.data_dir().join("waiting.json"))?;
        let waiting_file: serde_json::Value = serde_json::from_slice(&waiting_file)?;
        Ok(waiting_file["api"]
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

/// Starts `count` nodes: the first bootstraps the cluster with `--init`, and the others join it.
fn founded_by_flag(dir: &Path, count: usize, security: &[&str]) -> anyhow::Result<Vec<Node>> {
    let port = free_port()?;
    let seed = port.to_string();
    let mut nodes = Vec::new();
    for number in 1..=count {
        let way = if number == 1 { &["--init"][..] } else { &["--join", &seed] };
        nodes.push(node(dir, number, "by-flag", &[way, security].concat())?);
    }
    // The first node must listen on the seed address that the others were given.
    nodes[0].options.listen_cluster = Some(port);
    for node in &mut nodes {
        node.start()?;
    }
    healthy(&nodes[count - 1])?;
    Ok(nodes)
}

/// Starts a cluster whose members authenticate each other with a shared cluster secret.
fn by_secret(count: usize) -> anyhow::Result<(tempfile::TempDir, Vec<Node>)> {
    let dir = tempfile::tempdir()?;
    let (secret, _) = command(&["cluster", "secret"], &[], b"", 0)?;
    let security = ["--join-token", &secret, "--allow-anonymous"];
    let nodes = founded_by_flag(dir.path(), count, &security)?;
    Ok((dir, nodes))
}

#[test]
fn wiped_node_with_init_flag_refuses_to_serve_and_logs_how_to_rejoin() -> anyhow::Result<()> {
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
    // The node also refuses to serve after a restart, for example by a service manager.
    nodes[0].spawn()?;
    refused(&mut nodes[0], "so it serves nobody")?;
    assert_eq!(members(&nodes[1])?, [name(1), name(2), name(3)], "nothing changed");

    // Follow the recovery steps that the wiped node printed in its log.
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
fn wiped_node_with_init_flag_is_detected_by_a_peer_without_quorum() -> anyhow::Result<()> {
    let (_dir, mut nodes) = by_secret(2)?;
    nodes[0].kill();
    wipe(&nodes[0])?;
    nodes[0].spawn()?;
    refused(&mut nodes[0], "founded a second cluster and serves nobody")?;
    // Keep the cluster that the wiped node bootstrapped, by running the `recover` command that the
    // node prints at its next start.
    let folder = nodes[0].data_dir().display().to_string();
    nodes[0].spawn()?;
    refused(&mut nodes[0], &format!("`spanmq cluster recover --data-dir {folder}`"))?;
    command(&["cluster", "recover", "--data-dir", &folder, "--yes"], &[], b"", 0)?;
    nodes[0].start()?;
    eventually(SETTLE, || {
        let logged = nodes[1].log().contains("another cluster with the same name");
        anyhow::ensure!(logged, "the second node has not seen the new cluster yet");
        Ok(())
    })?;
    assert_eq!(members(&nodes[0])?, [name(1)]);
    Ok(())
}

#[test]
fn removed_member_can_bootstrap_a_new_cluster_with_the_same_name() -> anyhow::Result<()> {
    let (_dir, mut nodes) = by_secret(3)?;
    on_node(&nodes[0], &["cluster", "leave", "--yes", "--timeout", "30s"], 0)?;
    assert_eq!(nodes[0].wait_exit(SETTLE)?.0, Some(0));
    wipe(&nodes[0])?;
    nodes[0].start()?;
    // Restart the other two, whose Raft logs may still list the first node as a member.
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

// Scenario J1 of docs/dev/chaos.md.
#[test]
fn nodes_started_before_their_seed_join_once_it_starts() -> anyhow::Result<()> {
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
    // Wait until both nodes are trying to join before the seed node starts.
    for other in &others {
        let waiting_file = other.data_dir().join("waiting.json");
        eventually(SETTLE, || Ok(std::fs::read(&waiting_file)?))?;
    }
    first.start()?;
    for other in &mut others {
        other.wait_ready()?;
    }
    healthy(&others[1])?;
    assert_eq!(members(&first)?.len(), 3);
    // Members announce their API addresses to the cluster.
    let api = others[1].addresses().api.to_string();
    eventually(SETTLE, || {
        let row = first.rest().get("/nodes/n3@127.0.0.1")?.expect(200)?;
        anyhow::ensure!(row["api_addr"] == *api, "{row}");
        Ok(())
    })
}

// Scenarios J2 and J6 of docs/dev/chaos.md.
#[test]
fn two_clusters_with_the_same_name_cannot_be_merged() -> anyhow::Result<()> {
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
fn node_started_without_flags_joins_through_the_join_command() -> anyhow::Result<()> {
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
