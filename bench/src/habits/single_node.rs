//! `retupdate` and `relogin`: one client at a time on one node.

use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use spanmq_test_client::{Client, Connect};

use crate::broker::{Broker, Recipe};
use crate::fleet::{Fleet, SETTLE, eventually};
use crate::process::Monitored;
use crate::report::Numbers;

const STORED_VALUES: usize = 1_000;
const STORED_BYTES_EACH: usize = 100_000;
/// A node that writes nothing for this long has finished its snapshot.
const QUIET: Duration = Duration::from_secs(7);
const USERS: usize = 200;
const SHA_256: &str = "authentication = [{ mechanism = password_based, backend = built_in_database
password_hash_algorithm { name = sha256, salt_position = suffix } }]\n";

/// Updates one small value on an empty node, which writes little but its log, and then again beside
/// 100 MB of values that do not change.
pub(super) fn updates(binary: &str, count: usize) -> anyhow::Result<Numbers> {
    let node = Fleet::start(binary, "bench", 1)?;
    let mut sensor = Client::simple(node.mqtt()[0].port(), "sensor")?;
    let mut before = written_when_quiet(&node)?;
    let mut store = |count: usize, topic: fn(usize) -> String, bytes: usize| {
        for number in 0..count {
            let code = sensor.publish_retained(&topic(number), &vec![b'x'; bytes], 1)?;
            ensure!(code < 0x80, "a retained message was refused with {code:#04x}");
        }
        let after = written_when_quiet(&node)?;
        anyhow::Ok((after - std::mem::replace(&mut before, after)) as f64 / 1e6)
    };
    let alone = store(count, |_| "sensor/state".to_owned(), 100)?;
    store(STORED_VALUES, |number| format!("camera/{number}/image"), STORED_BYTES_EACH)?;
    let beside = store(count, |_| "sensor/state".to_owned(), 100)?;
    Ok(vec![("MB written", beside), ("on an empty node", alone), ("× empty", beside / alone)])
}

fn written_when_quiet(node: &Fleet) -> anyhow::Result<u64> {
    // The threads of an idle node wake each other with writes of a few bytes.
    const IDLE_BYTES: u64 = 100_000;
    eventually(SETTLE * 5, || {
        let before = node.written()?;
        std::thread::sleep(QUIET);
        ensure!(node.written()? - before < IDLE_BYTES, "the node keeps writing");
        Ok(())
    })?;
    node.written()
}

/// Each user's name and password.
fn users() -> impl Iterator<Item = (String, String)> {
    (0..USERS).map(|number| (format!("device-{number}"), format!("secret-of-{number}")))
}

pub(super) fn logins(binary: &str) -> anyhow::Result<Numbers> {
    let mut node = Fleet::start_with(binary, "bench", 1, Ipv4Addr::LOCALHOST.into(), SHA_256)?;
    users().try_for_each(|(name, password)| node.add_user(&name, &password))?;
    log_in(&node, node.mqtt()[0])?;
    node.time_to_ready(binary)?;
    log_in(&node, node.mqtt()[0])
}

/// mosquitto remembers no logins, so it needs no restart. It uses its own default hash.
pub(super) fn mosquitto_logins(recipe: &Recipe) -> anyhow::Result<Numbers> {
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("passwords");
    let lines = Vec::from_iter(users().map(|(name, password)| format!("{name}:{password}\n")));
    std::fs::write(&file, lines.concat())?;
    let hashed = Command::new("mosquitto_passwd").arg("-U").arg(&file).output();
    let hashed = hashed.context("cannot run mosquitto_passwd; install it or use --no-mosquitto")?;
    ensure!(hashed.status.success(), "{}", String::from_utf8_lossy(&hashed.stderr));
    let mut recipe = recipe.clone();
    recipe.config = recipe.config.map(|it| format!("{it}password_file {}\n", file.display()));
    let broker = Broker::start(&recipe)?;
    log_in(&broker, broker.address)
}

fn log_in(broker: &dyn Monitored, address: SocketAddr) -> anyhow::Result<Numbers> {
    let (start, cpu) = (Instant::now(), broker.cpu()?);
    for (name, password) in users() {
        let connect = Connect::new(&name).login(&name, &password);
        Client::connect(address.port(), &connect)?.0.disconnect()?;
    }
    let each = |time: Duration| time.as_secs_f64() * 1e3 / USERS as f64;
    let (cpu, took) = (each(broker.cpu()?.saturating_sub(cpu)), each(start.elapsed()));
    let wrong = Connect::new("intruder").login("device-0", "wrong");
    ensure!(Client::connect(address.port(), &wrong).is_err(), "passwords are not checked");
    Ok(vec![("CPU ms each", cpu), ("ms each", took)])
}
