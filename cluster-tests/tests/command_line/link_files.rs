//! Link settings from files and flags arrive as the user meant them, or cause a warning.

use anyhow::Result;
use cluster_tests::harness::links::Setup;
use cluster_tests::harness::{Node, command, free_port, on_node};
use serde_json::Value;

use crate::links::contexts;

fn stored(node: &Node, link: &str) -> Result<Value> {
    node.rest().get(&format!("/cluster/links/link/{link}"))?.expect(200)
}

fn ca() -> Result<String> {
    Ok(rcgen::generate_simple_self_signed(["localhost".to_owned()])?.cert.pem())
}

#[test]
fn link_apply_restores_a_link_from_the_output_of_show_and_ls() -> Result<()> {
    let cluster = Setup::default().start("here", 1)?;
    let (node, file) = (&cluster.nodes[0], tempfile::NamedTempFile::new()?);
    let apply = |text: &str| {
        std::fs::write(&file, text)?;
        on_node(node, &["link", "apply", &file.path().to_string_lossy()], 0)
    };
    apply(&format!(
        "name: cloud\nprotocol: mqtt\nenable: false\nserver: {}\nusername: plant one\n\
         password: hush\ntopics:\n  - cmd/#\ncap: {{ rate: 50 KB/s, volume: 1.5GB/month }}\n",
        free_port()?
    ))?;
    assert_eq!(stored(node, "cloud")?["cap"]["volume"], "1536MB/month");
    let mut printed = String::new();
    for words in ["show cloud -o json", "show cloud -o yaml", "ls -o json", "ls -o yaml"] {
        printed = on_node(node, &Vec::from_iter(format!("link {words}").split(' ')), 0)?.0;
        assert!(apply(&printed)?.0.contains("unchanged"), "{printed}");
        on_node(node, &["link", "edit", "cloud", "--topic", "other"], 0)?;
        apply(&printed)?;
        let link = stored(node, "cloud")?;
        assert!(link["topics"][0] == "cmd/#" && link["password"] == "******", "{link}");
    }
    on_node(node, &["link", "rm", "cloud", "--yes"], 0)?;
    assert!(apply(&printed)?.1.contains("none of the secrets"));
    Ok(())
}

#[test]
fn link_show_warns_of_file_edits_that_conflict_with_rest() -> Result<()> {
    let server = free_port()?;
    let config = |more: &str| {
        format!(
            "cluster.links = [{{ name = eu, server = \"{server}\", topics = [a], username = u
               password = first, resource_opts.start_timeout = 1ms\n{more} }}]"
        )
    };
    let mut cluster = Setup::default().config(&config("")).start("us", 1)?;
    let node = &mut cluster.nodes[0];
    let warning = |node: &Node| {
        let (_, warned) = on_node(node, &["link", "show", "eu"], 0)?;
        anyhow::Ok(warned.lines().find(|line| line.contains("not in force")).map(str::to_owned))
    };
    let follow_advice = |node: &Node, fields: &str| {
        let text = warning(node)?.expect("a warning");
        assert!(text.contains(fields) && !text.contains("second"), "{text}");
        on_node(node, &Vec::from_iter(text.split('`').nth(1).unwrap().split(' ').skip(1)), 0)?;
        anyhow::ensure!(warning(node)?.is_none());
        Ok(())
    };
    assert_eq!(warning(node)?, None);
    let edit = |node: &Node, change: &str| {
        let file = node.data_dir().with_file_name("change.json");
        std::fs::write(&file, change)?;
        on_node(node, &["link", "edit", "eu", "--file", &file.to_string_lossy()], 0)
    };
    edit(node, r#"{ "password": "third" }"#)?;
    node.write_config(&config("password = second"))?;
    assert!(node.reload()?);
    follow_advice(node, "password")?;

    std::fs::write(node.data_dir().with_file_name("ca.pem"), ca()?)?;
    edit(node, r#"{ "topics": ["c"] }"#)?;
    node.write_config(&config("topics = [b], ssl { enable = true, cacertfile = \"ca.pem\" }"))?;
    for _ in 0..2 {
        node.stop()?;
        node.start()?;
        let link = stored(node, "eu")?;
        assert!(link["topics"][0] == "c" && link["ssl"]["enable"] == true, "{link}");
    }
    follow_advice(node, "not in force: topics.")?;
    assert_eq!(stored(node, "eu")?["topics"][0], "b");
    Ok(())
}

#[test]
fn counterpart_without_tls_or_login_causes_a_warning() -> Result<()> {
    let (east, west) = (Setup::default().start("east", 1)?, Setup::default().start("west", 1)?);
    let (east, west, dir) = (&east.nodes[0], &west.nodes[0], tempfile::tempdir()?);
    contexts(dir.path(), east, west)?;
    let (home, server) = (dir.path().to_string_lossy(), free_port()?);
    std::fs::write(dir.path().join("ca.pem"), ca()?)?;
    let add = |more: &str| {
        let line = format!(
            "link add --both east west --topic t --server {server} --server-back {server} \
             --cacertfile {home}/ca.pem --username e {more}"
        );
        command(&Vec::from_iter(line.split_whitespace()), &[("HOME", &*home)], b"", 0)
    };
    let (_, warned) = add("")?;
    assert!(warned.contains("west: link east connects without TLS or a login"), "{warned}");
    on_node(east, &["link", "rm", "west", "--yes"], 0)?;
    on_node(west, &["link", "rm", "east", "--yes"], 0)?;

    let (_, warned) = add(&format!("--cacertfile-back {home}/ca.pem --username-back w"))?;
    let back = stored(west, "east")?;
    assert!(back["ssl"]["enable"] == true && back["username"] == "w", "{back}");
    assert!(!warned.contains("connects without"), "{warned}");
    Ok(())
}
