//! An HTTP link that writes batches of the line protocol to InfluxDB.

use std::process::Command;

use cluster_tests::harness::free_port;
use cluster_tests::harness::tools::{Running, missing, program};

use super::*;

#[test]
fn influxdb_stores_batches_of_lines_and_only_the_invalid_message_is_given_up() -> Result<()> {
    let Some(influxd) = program("influxd") else {
        missing("InfluxDB", "bash deploy/package/tools influxd");
        return Ok(());
    };
    let (dir, address, backups) = (tempfile::tempdir()?, free_port()?, free_port()?);
    let config = format!(
        "reporting-enabled = false\nbind-address = '{backups}'\n[meta]\ndir = 'meta'\n\
         [data]\ndir = 'data'\nwal-dir = 'wal'\n[monitor]\nstore-enabled = false\n\
         [logging]\nlevel = 'error'\n[http]\nbind-address = '{address}'\nlog-enabled = false\n"
    );
    std::fs::write(dir.path().join("conf"), config)?;
    let _influxd =
        Running::start(Command::new(influxd).args(["-config", "conf"]).current_dir(dir.path()))?;
    let query = |text: &str| -> Result<Value> {
        let request = ureq::post(format!("http://{address}/query?db=plant"));
        let answer = request.send_form([("q", text)])?.body_mut().read_to_string()?;
        Ok(serde_json::from_str::<Value>(&answer)?["results"][0]["series"][0]["values"][0].clone())
    };
    eventually(SETTLE, || query("CREATE DATABASE plant"))?;

    let site = sending("http", &format!("http://{address}/write?db=plant"), json!({}))?;
    let link = |words: &str| on_node(&site.nodes[0], &words.split(' ').collect::<Vec<_>>(), 0);
    link("link edit hub --http-body ${payload} --http-batch-size 500 --http-batch-format lines")?;
    ensure!(link("link show hub")?.0.contains("one on each line"));
    link("link pause hub")?;
    let (mut device, mut dead) = (client(port(&site))?, listener(port(&site), "up/dead")?);
    for number in 0..300 {
        let end = ["", "\n", "\r\n"][number % 3];
        device.publish("up/t", format!("temp value=1i {number}{end}").as_bytes(), 1)?;
        if number == 100 {
            device.publish("up/t", b"temp value=1i 1000\ntemp value=1i 1001\n", 1)?;
            device.publish("up/t", b"nonsense", 1)?;
        }
    }
    link("link resume hub")?;
    let letter = dead_letter(&mut dead)?;
    ensure!(letter["message"]["payload"] == "nonsense", "{letter}");
    settles(&site, 301, 1)?;
    let stored = query("SELECT sum(value) FROM temp")?;
    ensure!(stored[1] == 302, "{stored}");
    Ok(())
}
