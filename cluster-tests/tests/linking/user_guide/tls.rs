//! The guide's paragraphs on TLS (集群连接支持 TLS 连接) and mutual TLS (双向 TLS 认证), and the errors that a
//! link reports for wrong TLS settings (docs/linking.md, C-10).

use cluster_tests::harness::links::{change_link, create_link, link_becomes, running};
use serde_json::json;

use super::pair::{Authority, WEST, paragraph};

#[test]
fn tls_link_verifies_the_ca_and_the_server_name() -> anyhow::Result<()> {
    paragraph(|pair| {
        let (east, ca) = (&pair.east, pair.authority.pem());
        let stranger = Authority::new("somebody else")?.pem();
        create_link(&pair.west, &pair.to_east(json!({})))?;
        let server = pair.tls_server("localhost", "default");
        let ssl = json!({ "enable": true, "cacertfile": stranger });
        create_link(east, &pair.to_west(json!({ "server": server, "ssl": ssl })))?;
        link_becomes(east, WEST, |link| link["reason"]["code"] == "tls_untrusted")?;

        // The server certificate is valid for `localhost`, but not for the IP address.
        let server = pair.tls_server("127.0.0.1", "default");
        let trusted = json!({ "enable": true, "cacertfile": ca });
        change_link(east, WEST, &json!({ "server": server, "ssl": trusted }))?;
        let link = link_becomes(east, WEST, |link| link["reason"]["code"] == "tls_name_mismatch")?;
        let advice = link["reason"]["advice"].as_str().unwrap_or_default();
        assert!(advice.contains("server_name_indication"), "{advice}");

        // `server_name_indication` sets the name that the certificate must have.
        let mut named = trusted;
        named["server_name_indication"] = json!("localhost");
        let shown = change_link(east, WEST, &json!({ "ssl": named }))?;
        running(east, WEST)?;
        super::crosses_to_east(pair, "global/x")?;

        // The node stores inline PEM text in a file, and responses show its path. Sending that path
        // back in an update keeps the content (C-10).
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
fn tls_enabled_on_only_one_side_is_reported() -> anyhow::Result<()> {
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
fn expired_server_certificate_is_refused_unless_verification_is_off() -> anyhow::Result<()> {
    paragraph(|pair| {
        let (east, server) = (&pair.east, pair.tls_server("localhost", "expired"));
        let ssl = json!({ "enable": true, "cacertfile": pair.authority.pem() });
        create_link(east, &pair.to_west(json!({ "server": server, "ssl": ssl })))?;
        link_becomes(east, WEST, |link| link["reason"]["code"] == "tls_expired")?;
        // With `verify_none`, the link accepts the expired certificate and shows a warning.
        create_link(&pair.west, &pair.to_east(json!({})))?;
        let ssl = json!({ "enable": true, "verify": "verify_none" });
        let changed = change_link(east, WEST, &json!({ "ssl": ssl }))?;
        assert_eq!(changed["warnings"][0]["code"], "tls_verify_none", "{changed:#}");
        running(east, WEST)
    })
}

#[test]
fn mutual_tls_link_needs_a_trusted_client_certificate() -> anyhow::Result<()> {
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
        assert_eq!(changed["ssl"]["keyfile"], "******", "a key is never returned (R-6)");
        running(east, WEST)?;
        // Certificate files are read for each connection, so a renewal needs no link update.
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
            assert!(!cluster.nodes[0].log().contains(secret), "the key is never logged");
        }
        Ok(())
    })
}
