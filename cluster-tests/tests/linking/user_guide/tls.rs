//! 集群连接支持 TLS 连接 and 双向 TLS 认证: both paragraphs, and what is said when it does not work
//! (docs/linking.md, C-10).

use cluster_tests::harness::links::{change_link, create_link, link_becomes, running};
use serde_json::json;

use super::pair::{Authority, WEST, paragraph};

#[test]
fn tls() -> anyhow::Result<()> {
    paragraph(|pair| {
        let (east, ca) = (&pair.east, pair.authority.pem());
        let stranger = Authority::new("somebody else")?.pem();
        create_link(&pair.west, &pair.to_east(json!({})))?;
        let server = pair.tls_server("localhost", "default");
        let ssl = json!({ "enable": true, "cacertfile": stranger });
        create_link(east, &pair.to_west(json!({ "server": server, "ssl": ssl })))?;
        link_becomes(east, WEST, |link| link["reason"]["code"] == "tls_untrusted")?;

        // The certificate names localhost, not the address.
        let server = pair.tls_server("127.0.0.1", "default");
        let trusted = json!({ "enable": true, "cacertfile": ca });
        change_link(east, WEST, &json!({ "server": server, "ssl": trusted }))?;
        let link = link_becomes(east, WEST, |link| link["reason"]["code"] == "tls_name_mismatch")?;
        let advice = link["reason"]["advice"].as_str().unwrap_or_default();
        assert!(advice.contains("server_name_indication"), "{advice}");

        // The name to expect can be given.
        let mut named = trusted;
        named["server_name_indication"] = json!("localhost");
        let shown = change_link(east, WEST, &json!({ "ssl": named }))?;
        running(east, WEST)?;
        super::crosses_to_east(pair, "global/x")?;

        // PEM text became a file of the node; answers show its path, which stands for the text when
        // it comes back (C-10).
        let file = format!("certs/cluster/links/{WEST}/cacert.pem");
        assert_eq!(shown["ssl"]["cacertfile"], file);
        assert_eq!(std::fs::read_to_string(east.nodes[0].data_dir().join(&file))?, ca);
        change_link(east, WEST, &json!({ "pool_size": 1 }))?;
        running(east, WEST)?;
        assert_eq!(std::fs::read_to_string(east.nodes[0].data_dir().join(file))?, ca);
        Ok(())
    })
}

#[test]
fn tls_on_one_side_only() -> anyhow::Result<()> {
    paragraph(|pair| {
        let east = &pair.east;
        let ssl = json!({ "enable": true, "cacertfile": pair.authority.pem() });
        create_link(east, &pair.to_west(json!({ "ssl": ssl })))?;
        link_becomes(east, WEST, |link| link["reason"]["code"] == "not_tls")?;
        let server = pair.tls_server("localhost", "default");
        change_link(east, WEST, &json!({ "server": server, "ssl": { "enable": false } }))?;
        let link = link_becomes(east, WEST, |link| link["reason"]["code"] == "connection_lost")?;
        let advice = link["reason"]["advice"].as_str().unwrap_or_default();
        assert!(advice.contains("ssl.enable"), "{advice}");
        Ok(())
    })
}

#[test]
fn tls_with_an_expired_certificate() -> anyhow::Result<()> {
    paragraph(|pair| {
        let (east, server) = (&pair.east, pair.tls_server("localhost", "expired"));
        let ssl = json!({ "enable": true, "cacertfile": pair.authority.pem() });
        create_link(east, &pair.to_west(json!({ "server": server, "ssl": ssl })))?;
        link_becomes(east, WEST, |link| link["reason"]["code"] == "tls_expired")?;
        // Without verification it works, with a warning.
        create_link(&pair.west, &pair.to_east(json!({})))?;
        let ssl = json!({ "enable": true, "verify": "verify_none" });
        let changed = change_link(east, WEST, &json!({ "ssl": ssl }))?;
        assert_eq!(changed["warnings"][0]["code"], "tls_verify_none", "{changed:#}");
        running(east, WEST)
    })
}

#[test]
fn mutual_tls() -> anyhow::Result<()> {
    paragraph(|pair| {
        let (east, server) = (&pair.east, pair.tls_server("localhost", "mutual"));
        create_link(&pair.west, &pair.to_east(json!({})))?;
        let ssl = json!({ "enable": true, "cacertfile": pair.authority.pem() });
        create_link(east, &pair.to_west(json!({ "server": server, "ssl": ssl })))?;
        link_becomes(east, WEST, |link| link["reason"]["code"] == "tls_client_certificate")?;

        let (certificate, key) = pair.clients.issue("us-east", false)?;
        let ssl = json!({
            "enable": true,
            "cacertfile": pair.authority.pem(),
            "certfile": certificate,
            "keyfile": key.clone(),
        });
        let changed = change_link(east, WEST, &json!({ "ssl": ssl }))?;
        assert_eq!(changed["ssl"]["keyfile"], "******", "a key is never answered (R-6)");
        running(east, WEST)?;
        // Files are read at each connection: a renewed certificate needs no change of the link.
        let file = |name: &str| east.nodes[0].data_dir().join(name);
        let write = |(certificate, key): (String, String)| {
            std::fs::write(file("own.pem"), certificate)?;
            std::fs::write(file("own.key"), key)
        };
        write(pair.authority.issue("us-east", false)?)?;
        let ssl = json!({
            "enable": true,
            "cacertfile": pair.authority.pem(),
            "certfile": file("own.pem"),
            "keyfile": file("own.key"),
        });
        change_link(east, WEST, &json!({ "ssl": ssl }))?;
        link_becomes(east, WEST, |link| link["reason"]["code"] == "tls_client_certificate")?;
        write(pair.clients.issue("us-east", false)?)?;
        running(east, WEST)?;
        let secret = key.lines().nth(1).unwrap_or("no key");
        for cluster in [east, &pair.west] {
            assert!(!cluster.nodes[0].log().contains(secret), "no key in a log (8.1-12)");
        }
        Ok(())
    })
}
