//! Sites that stay connected while their hub is restored, and changes its certificates and their logins.

use std::collections::BTreeSet;
use std::io::Read as _;
use std::net::{SocketAddr, TcpListener};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::ensure;
use cluster_tests::harness::links::{change_link, running};
use cluster_tests::harness::{command, free_port};

use super::*;

/// Long enough for a site's pause after several refused handshakes.
const LIMIT: Duration = Duration::from_secs(60);

/// A hub of one node, whose TLS listener has the cluster's self-signed certificate.
struct PinnedHub {
    cluster: Cluster,
    address: SocketAddr,
    dir: tempfile::TempDir,
}

impl PinnedHub {
    fn config(address: SocketAddr, options: &str) -> String {
        format!(
            "dashboard.default_password = \"correct horse\"
             listeners.ssl.sites {{ bind = \"{address}\", ssl_options {{ {options} }} }}"
        )
    }

    fn start() -> Result<Self> {
        let config = |address| Self::config(address, "self_signed = true");
        let options = NodeOptions {
            config: Some(config(([127, 0, 0, 1], 0).into())),
            ..NodeOptions::default()
        };
        let mut cluster = Cluster::start_with("hub", 1, &options)?;
        let address = cluster.nodes[0].addresses().mqtt["ssl:sites"];
        cluster.nodes[0].write_config(&config(address))?;
        Ok(Self { cluster, address, dir: tempfile::tempdir()? })
    }

    fn invite(&self, name: &str, server: &str) -> Result<String> {
        let words = format!(
            "link invite {name} --server {server} --prefix {name}/ --from-site up --to-site down"
        );
        let words = Vec::from_iter(words.split(' '));
        eventually(WAIT_TIMEOUT, || Ok(on_node(&self.cluster.nodes[0], &words, 0)?.0))
    }

    fn add_site(&self, name: &str) -> Result<Cluster> {
        let site = site()?;
        accept(&site, &self.invite(name, &self.address.to_string())?)?;
        Ok(site)
    }

    /// Gives the listener a new certificate for devices, from a CA that no site knows.
    fn certify(&mut self) -> Result<()> {
        let (made, file) = (
            rcgen::generate_simple_self_signed(["127.0.0.1".into()])?,
            self.dir.path().join("own.pem"),
        );
        std::fs::write(&file, made.cert.pem() + &made.signing_key.serialize_pem())?;
        let node = &mut self.cluster.nodes[0];
        node.write_config(&Self::config(
            self.address,
            &format!("certfile = {file:?}, keyfile = {file:?}"),
        ))?;
        ensure!(node.reload()?, "{}", node.log());
        Ok(())
    }

    fn lose_disk(&mut self) -> Result<()> {
        let node = &mut self.cluster.nodes[0];
        node.kill();
        std::fs::remove_dir_all(node.data_dir())?;
        node.start()
    }

    fn import(&self, backup: &Value) -> Result<cluster_tests::harness::RestResponse> {
        let body = json!({ "version": 1, "records": backup["records"] });
        admin(&self.cluster)?.post("/backup/import", &body)
    }

    fn restore(&self, backup: &Value) -> Result<()> {
        self.import(backup)?.expect(204).map(drop)
    }
}

/// Waits until a rotation has reached all sites but those in `names`.
fn pending(hub: &Cluster, names: &[&str]) -> Result<()> {
    eventually(LIMIT, || {
        let rotation = hub.nodes[0].rest().get("/rotation")?.expect(200)?;
        let found = rotation["pending"].as_array().into_iter().flatten().map(|it| &it["name"]);
        ensure!(found.eq(names), "{rotation}");
        Ok(())
    })
}

/// Closes the connections of these sites, and waits until they have made new ones.
fn reconnect(hub: &Cluster, names: &[&str]) -> Result<()> {
    for name in names {
        let (rest, path) = (hub.nodes[0].rest(), format!("/clients/spanmq-site:{name}"));
        let connected_at = || {
            let client = rest.get(&path)?.expect(200)?;
            ensure!(client["connected"] == true, "{client}");
            Ok(client["epoch"].clone())
        };
        let before = eventually(LIMIT, connected_at)?;
        // An edit closes the connection, and keeps the session.
        let age = 86_400 + rand::random::<u16>() as u32;
        eventually(LIMIT, || {
            rest.put(&format!("/sites/{name}"), &json!({ "max_age_s": age }))?.expect(200)
        })?;
        eventually(LIMIT, || (connected_at()? != before).then_some(()).context("not reconnected"))?;
    }
    Ok(())
}

/// Numbered messages that were published, and have not arrived yet.
#[derive(Default)]
struct Traffic(Mutex<BTreeSet<Vec<u8>>>, std::sync::atomic::AtomicUsize);

impl Traffic {
    fn send(&self, client: &mut Client, topic: &str) -> Result<()> {
        let payload = format!("{topic} {}", self.1.fetch_add(1, Ordering::Relaxed)).into_bytes();
        self.0.lock().unwrap().insert(payload.clone());
        ensure!(client.publish(topic, &payload, 1)? < 0x80, "{topic} is refused");
        Ok(())
    }

    /// Publishes from each client to its topic while `work` runs.
    fn during(
        &self,
        mut clients: Vec<(Client, String)>,
        work: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        let is_done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let sending = scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    clients.iter_mut().try_for_each(|(client, topic)| self.send(client, topic))?;
                    std::thread::sleep(Duration::from_millis(100));
                }
                Ok(())
            });
            let result = work();
            is_done.store(true, Ordering::Relaxed);
            result.and(sending.join().unwrap())
        })
    }

    /// Reads until all messages whose topic begins with `start` have arrived.
    fn receive(&self, client: &mut Client, start: &str) -> Result<()> {
        let mut missing = self.0.lock().unwrap();
        while let Some(next) = missing.iter().find(|it| it.starts_with(start.as_bytes())).cloned() {
            missing.remove(
                &client
                    .payload()
                    .with_context(|| format!("{:?} is lost", str::from_utf8(&next)))?,
            );
        }
        Ok(())
    }
}

fn persistent(at: &Cluster, filter: &str) -> Result<Client> {
    let (mut client, _) =
        Client::connect(at.nodes[0].mqtt_port(), &Connect::new("reader").persistent())?;
    client.subscribe(filter, 1)?;
    Ok(client)
}

fn sender(at: &Cluster, topic: &str) -> Result<(Client, String)> {
    Ok((Client::simple(at.nodes[0].mqtt_port(), "")?, topic.to_owned()))
}

#[test]
fn sites_lose_no_message_through_a_restore_a_new_certificate_a_new_key_and_new_logins() -> Result<()>
{
    let (mut hub, traffic) = (PinnedHub::start()?, Traffic::default());
    let [a, b, mut away] = ["a", "b", "away"].map(|name| hub.add_site(name).unwrap());
    let mut devices = [persistent(&a, "down")?, persistent(&b, "down")?];
    let (saved, first_password) = (backup(&hub.cluster)?, password(&a)?);
    link(&hub.cluster, "rotate a", 0, "")?;
    pending(&hub.cluster, &[])?;

    // The backup is from before that rotation. What the hub has not delivered is lost with its disk.
    hub.lose_disk()?;
    let mut reader = persistent(&hub.cluster, "+/up")?;
    traffic.send(&mut sender(&away, "up")?.0, "up")?;
    away.nodes[0].stop()?;
    traffic.during(vec![sender(&a, "up")?, sender(&b, "up")?], || {
        hub.restore(&saved)?;
        let routes = || hub.cluster.nodes[0].rest().get("/routes");
        ["a/down", "b/down"]
            .iter()
            .try_for_each(|it| eventually(LIMIT, || routes()?.expect_text(200, it)))
    })?;

    let senders = [(&a, "up"), (&b, "up"), (&hub.cluster, "a/down"), (&hub.cluster, "b/down")];
    traffic.during(
        senders.into_iter().map(|(at, it)| sender(at, it)).collect::<Result<_>>()?,
        || {
            for _ in ["added", "renewed"] {
                hub.certify()?;
                reconnect(&hub.cluster, &["a", "b"])?;
            }
            link(&hub.cluster, "rotate", 0, "away")?;
            link(&hub.cluster, "rotate --new-key", 0, "trust")?;
            pending(&hub.cluster, &["away"])?;
            link(&hub.cluster, "sites", 0, "disconnected, rotation pending")?;
            link(&hub.cluster, "rotate --finish", 1, "locked out: away.")?;
            away.nodes[0].start()?;
            pending(&hub.cluster, &[])?;
            link(&hub.cluster, "rotate --finish", 0, "take a new backup")?;
            pending(&hub.cluster, &[])?;
            // A restore into the running hub brings back neither the old key nor the old logins.
            hub.import(&saved)?.expect_text(200, "login_replaced")?;
            pending(&hub.cluster, &[])?;
            reconnect(&hub.cluster, &["a", "b", "away"])
        },
    )?;
    traffic.receive(&mut reader, "up")?;
    devices
        .iter_mut()
        .zip(["a/", "b/"])
        .try_for_each(|(device, it)| traffic.receive(device, it))?;

    let old = Connect::new("spanmq-site:a").login("spanmq-site:a", &first_password);
    assert!(Client::connect(hub.cluster.nodes[0].mqtt_port(), &old).is_err());
    let trusted = backup(&away)?["links"][0]["ssl"]["cacertfile"].to_string();
    assert_eq!(trusted.matches("BEGIN").count(), 1, "the site has dropped the old certificate");
    link(&hub.cluster, "revoke a --yes", 0, "revoked")?;
    // The token is from before the hub was rebuilt.
    has_reason(&a, "invitation_of_other_cluster")?;
    link(&a, "show hub", 0, "the hub has revoked this site").map(drop)
}

#[test]
fn restore_of_a_backup_from_before_a_withdrawn_key_names_the_sites_that_it_locks_out() -> Result<()>
{
    let mut hub = PinnedHub::start()?;
    let (_site, early) = (hub.add_site("plant-17")?, backup(&hub.cluster)?);
    for step in ["rotate --new-key", "rotate --finish"] {
        link(&hub.cluster, step, 0, "")?;
        pending(&hub.cluster, &[])?;
    }
    let late = backup(&hub.cluster)?;
    hub.lose_disk()?;
    hub.restore(&early)?;
    let alarms = || hub.cluster.nodes[0].rest().get("/alarms");
    eventually(LIMIT, || alarms()?.expect_text(200, "--replace (plant-17)"))?;
    hub.restore(&late)?;
    eventually(LIMIT, || {
        hub.cluster.nodes[0].rest().get("/sites")?.expect_text(200, "\"connected\"")
    })?;
    ensure!(!alarms()?.text.contains("sites_locked_out"));
    Ok(())
}

#[test]
fn site_follows_a_change_of_the_root_ca_and_takes_no_ca_that_would_lock_it_out() -> Result<()> {
    let (mut hub, site) = (hub(1)?, site()?);
    accept(&site, &hub.invite("a --topic t")?)?;
    let ca = hub.ca_file();
    hub.replace_root()?;
    // The listener still has its old certificate.
    link(&hub.cluster, &format!("rotate --ca {}", ca.display()), 0, "trust")?;
    eventually(LIMIT, || {
        site.nodes[0].log().contains("the link keeps its login").then_some(()).context("no warning")
    })?;
    // The site still takes a new login.
    let first = password(&site)?;
    link(&hub.cluster, "rotate a", 0, "trust")?;
    eventually(LIMIT, || (password(&site)? != first).then_some(()).context("the old login"))?;
    reconnect(&hub.cluster, &["a"])?;
    pending(&hub.cluster, &["a"])?;

    ensure!(hub.cluster.nodes[0].reload()?);
    pending(&hub.cluster, &[])?;
    reconnect(&hub.cluster, &["a"])?;
    hub.replace_root()?;
    ensure!(hub.cluster.nodes[0].reload()?);
    assert!(hub.cluster.nodes[0].log().contains("invited sites do not trust the new certificate"));
    link(&hub.cluster, "rotate nobody", 3, "nobody")?;
    link(&hub.cluster, "rotate --new-key", 1, "no self-signed certificate")
}

#[test]
fn site_with_a_ca_file_follows_once_the_file_has_the_wanted_roots() -> Result<()> {
    let (mut hub, site, dir) = (hub(1)?, site()?, tempfile::tempdir()?);
    accept(&site, &hub.invite("a --topic t")?)?;
    let (file, old) = (dir.path().join("roots.pem"), std::fs::read_to_string(hub.ca_file())?);
    hub.replace_root()?;
    let both = old + &std::fs::read_to_string(hub.ca_file())?;
    std::fs::write(&file, &both)?;
    link(&site, &format!("edit hub --cacertfile {}", file.display()), 0, "")?;
    hub.cluster.nodes[0].rest().post("/rotation", &json!({ "cacert": both }))?.expect(200)?;
    pending(&hub.cluster, &[])?;
    site.nodes[0].rest().get("/cluster/links/link/hub")?.expect_text(200, "roots.pem")
}

/// Runs `spanmq backup` or `spanmq restore` on a file.
pub(super) fn as_admin(at: &Cluster, words: &[&str], file: &std::path::Path) -> Result<()> {
    let api = format!("http://{}", at.nodes[0].addresses().api);
    let words = [words, &[file.to_str().context("a path")?, "--api", &api]].concat();
    command(&words, &[("SPANMQ_USER", "admin"), ("SPANMQ_PASSWORD", "correct horse")], b"", 0)
        .map(drop)
}

#[test]
fn restore_into_a_running_cluster_keeps_renewed_logins_and_replaced_invitations() -> Result<()> {
    let hub = PinnedHub::start()?;
    let (a, leaked) = (hub.add_site("a")?, hub.add_site("b")?);
    let (of_hub, of_site) = (hub.dir.path().join("hub"), hub.dir.path().join("site"));
    as_admin(&hub.cluster, &["backup"], &of_hub)?;
    as_admin(&a, &["backup"], &of_site)?;
    for step in ["rotate --new-key", "rotate --finish"] {
        link(&hub.cluster, step, 0, "")?;
        pending(&hub.cluster, &[])?;
    }
    link(&hub.cluster, "invite b --replace", 0, "")?;
    as_admin(&hub.cluster, &["restore", "--yes"], &of_hub)?;
    as_admin(&a, &["restore", "--yes"], &of_site)?;
    reconnect(&hub.cluster, &["a"])?;
    let old = Connect::new("spanmq-site:b").login("spanmq-site:b", &password(&leaked)?);
    assert!(Client::connect(hub.cluster.nodes[0].mqtt_port(), &old).is_err());
    Ok(())
}

#[test]
fn change_of_the_root_ca_covers_absent_and_new_sites_and_outlasts_a_restore() -> Result<()> {
    let (mut hub, mut away, late) = (hub(1)?, site()?, site()?);
    accept(&away, &hub.invite("away --topic t")?)?;
    away.nodes[0].stop()?;
    let (saved, old) = (backup(&hub.cluster)?, std::fs::read_to_string(hub.ca_file())?);
    hub.replace_root()?;
    let both = old + &std::fs::read_to_string(hub.ca_file())?;
    std::fs::write(hub.ca_file(), &both)?;
    hub.cluster.nodes[0].rest().post("/rotation", &json!({ "cacert": both }))?.expect(200)?;
    let records = json!({ "version": 1, "records": saved["records"] });
    admin(&hub.cluster)?.post("/backup/import", &records)?.expect(204)?;
    accept(&late, &hub.invite("late --topic t")?)?;
    pending(&hub.cluster, &["away"])?;
    ensure!(hub.cluster.nodes[0].reload()?);
    eventually(LIMIT, || {
        ensure!(hub.cluster.nodes[0].log().contains(r#"sites="away""#));
        Ok(())
    })?;
    reconnect(&hub.cluster, &["late"])
}

#[test]
fn site_sends_the_invited_host_as_the_server_name() -> Result<()> {
    let (hub, site) = (PinnedHub::start()?, site()?);
    let proxy = TcpListener::bind("127.0.0.1:0")?;
    let token = hub.invite("behind", &format!("localhost:{}", proxy.local_addr()?.port()))?;
    let hello = std::thread::spawn(move || {
        let mut bytes = vec![0; 4_096];
        proxy.accept()?.0.read(&mut bytes).map(|_| String::from_utf8_lossy(&bytes).into_owned())
    });
    refused(&site, &token, "")?;
    let hello = hello.join().unwrap()?;
    assert!(hello.contains("localhost") && !hello.contains("invalid"), "{hello}");
    Ok(())
}

#[test]
fn site_whose_stored_link_has_the_fixed_server_name_gets_its_pinned_certificate() -> Result<()> {
    let mut hub = PinnedHub::start()?;
    let site = hub.add_site("a")?;
    let mut ssl = link_becomes(&site, "hub", |_| true)?["ssl"].take();
    ssl["server_name_indication"] = spanmq_tls::CLUSTER_NAME.into();
    hub.certify()?;
    change_link(&site, "hub", &json!({ "ssl": ssl }))?;
    running(&site, "hub")?;
    reconnect(&hub.cluster, &["a"])
}

#[test]
fn first_listener_with_the_self_signed_certificate_can_be_added_by_a_reload() -> Result<()> {
    let (mut cluster, address) = (
        Cluster::start_with(
            "hub",
            1,
            &NodeOptions { config: Some(String::new()), ..NodeOptions::default() },
        )?,
        free_port()?,
    );
    cluster.nodes[0].write_config(&PinnedHub::config(address, "self_signed = true"))?;
    ensure!(cluster.nodes[0].reload()?);
    PinnedHub { cluster, address, dir: tempfile::tempdir()? }.add_site("a").map(drop)
}
