//! `-o json` and `-o yaml` escape what would control a terminal or reorder its text.

use anyhow::{Result, ensure};
use cluster_tests::client::Client;
use cluster_tests::harness::links::Setup;
use cluster_tests::harness::{command, on_node};
use serde_json::Value;

const UNPRINTABLE: [char; 3] = ['\u{9b}', '\u{202e}', '\u{e0041}'];

#[test]
fn documents_and_streams_escape_unprintable_characters() -> Result<()> {
    let cluster = Setup::default().start("escaping", 1)?;
    let (node, payload) = (&cluster.nodes[0], String::from_iter(UNPRINTABLE));
    let mut client = Client::simple(node.mqtt_port(), "a\u{202e}b")?;
    client.publish_retained("t", payload.as_bytes(), 1)?;
    let port = node.mqtt_port().to_string();
    for format in ["json", "yaml"] {
        let clients = on_node(node, &["clients", "ls", "-o", format], 0)?.0;
        let words = ["sub", "-t", "t", "-C", "1", "--port", &port, "-o", format];
        let message = command(&words, &[], b"", 0)?.0;
        for text in [&clients, &message] {
            ensure!(text.contains("\\u202e") && !text.contains(UNPRINTABLE), "{text:?}");
        }
        if format == "json" {
            assert_eq!(serde_json::from_str::<Value>(&message)?["payload"], payload);
        }
    }
    Ok(())
}
