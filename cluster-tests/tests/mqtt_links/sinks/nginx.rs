//! An HTTP link to a receiver behind nginx, with mutual TLS.

use std::process::Command;

use cluster_tests::harness::free_port;
use cluster_tests::harness::tools::{Running, missing, program};

use super::*;

/// Waits until the link is stalled by refusals, and its advice has `hint`.
fn is_refused(site: &Cluster, hint: &str) -> Result<()> {
    let is_so =
        |link: &Value| link["status"] == "stalled" && link["warnings"].to_string().contains(hint);
    link_becomes(site, HUB, is_so).map(drop)
}

/// nginx responds with 400 both to plain HTTP and to a missing client certificate. If the link
/// took these for bad messages, it would discard its whole buffer.
#[test]
fn messages_stay_buffered_until_the_tls_settings_are_correct() -> Result<()> {
    let Some(nginx) = program("nginx") else {
        missing("nginx", "apt-get install nginx-light");
        return Ok(());
    };
    let (dir, receiver, front) = (tempfile::tempdir()?, Receiver::start()?, free_port()?);
    let ssl = certificates(dir.path())?;
    let config = format!(
        "daemon off; master_process off; pid pid; error_log error.log; events {{}}
         http {{
           access_log off; keepalive_requests 7; client_max_body_size 10k; client_body_buffer_size 16k;
           client_body_temp_path t; proxy_temp_path t; fastcgi_temp_path t; uwsgi_temp_path t; scgi_temp_path t;
           server {{
             listen {front} ssl; ssl_protocols TLSv1.2 TLSv1.3; ssl_certificate server; ssl_certificate_key server.key;
             ssl_client_certificate ca; ssl_verify_client on;
             location /in {{ proxy_pass http://{}; }}
           }}
         }}",
        receiver.address
    );
    std::fs::write(dir.path().join("conf"), config)?;
    let _nginx = Running::start(
        Command::new(nginx).args(["-e", "stderr", "-c", "conf", "-p"]).arg(dir.path()),
    )?;
    let site =
        sending("http", &format!("http://{front}/in"), json!({ "dead_letter_topic": null }))?;
    let mut reader = listener(port(&site), "up/dead")?;
    publish_numbers(&site, 0..30)?;
    is_refused(&site, "https://")?;
    let server = format!("https://{front}/in");
    change_link(&site, HUB, &json!({ "server": server }))?;
    fails_with(&site, "tls_untrusted")?;
    change_link(&site, HUB, &json!({ "ssl": { "cacertfile": ssl["cacertfile"] } }))?;
    is_refused(&site, "client certificate")?;
    let (_, said) = on_node(&site.nodes[0], &["link", "test", HUB], 0)?;
    ensure!(said.contains("status 400"), "{said}");
    change_link(&site, HUB, &json!({ "ssl": ssl, "dead_letter_topic": "up/dead" }))?;
    ensure!(
        settles(&site, 30, 0)?["forwarding"]["dropped"] == 0 && receiver.requests().len() == 30
    );
    publish(port(&site), "up/large", &"x".repeat(500_000))?;
    ensure!(dead_letter(&mut reader)?["detail"] == "status 413");
    let (steps, _) = on_node(&site.nodes[0], &["link", "test", HUB], 0)?;
    ensure!(steps.contains("tls") && steps.contains("request"), "{steps}");
    Ok(())
}
