//! Compares the access decisions of a real mosquitto and of a node that has imported its files.

use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use cluster_tests::client::{Client, Connect, Packet};
use cluster_tests::harness::{WAIT_TIMEOUT, eventually, free_port};

use super::import::Etc;
use super::{connect, reload, user};
use cluster_tests::harness::tools::{Running, missing, program};

/// Writes a mosquitto configuration in which every password is `secret`, and returns it with its
/// port. Returns `None` if mosquitto is not installed.
pub(crate) fn configure(users: &[String], acl: &str) -> Result<Option<(Etc, u16)>> {
    if program("mosquitto").is_none() {
        missing("mosquitto", "apt-get install mosquitto mosquitto-clients");
        return Ok(None);
    }
    let port = free_port()?.port();
    let config = format!(
        "user root\nlog_dest none\npid_file pid\nset_tcp_nodelay true\nlistener {port} 127.0.0.1\n\
         allow_anonymous true\npassword_file passwd\nacl_file acl\n"
    );
    let users: String = users.iter().map(|name| format!("{name}:secret\n")).collect();
    let etc = Etc::with(&[("mosquitto.conf", &config), ("passwd", &users), ("acl", acl)])?;
    Running::start(Command::new("mosquitto_passwd").arg("-U").arg(etc.path("passwd")))?.finish()?;
    Ok(Some((etc, port)))
}

pub(crate) fn run(etc: &Etc, file: &str, port: u16) -> Result<Running> {
    let running =
        Running::start(Command::new("mosquitto").args(["-c", file]).current_dir(etc.path("")))?;
    eventually(WAIT_TIMEOUT, || Ok(TcpStream::connect(("127.0.0.1", port))?))?;
    Ok(running)
}

const ACL: &str = "\
topic read public/#
user root
topic #
user ann
topic read #
topic deny secret/#
topic write with space
pattern readwrite own/%u/#
user bob smith
topic public/+
pattern deny own/%u/locked
pattern write id/%c
pattern read end
";
const TOPICS: [&str; 10] = [
    "public/a",
    "public/a/b",
    "secret",
    "secret/x",
    "with space",
    "own/ann/x",
    "own/ann/locked",
    "own/bob smith/x",
    "own/bob smith/locked",
    "id/ann",
];

/// Lists the topics that each test login can publish to and receive from, at the broker on `port`.
fn rights(port: u16) -> Result<Vec<String>> {
    let (mut root, mut rights) = (Client::connect(port, &user("root", "secret"))?.0, Vec::new());
    let unproved = |name| Connect { password: None, ..user(name, "") };
    for login in [
        user("ann", "secret"),
        user("bob smith", "secret"),
        Connect::new("guest"),
        user("ann", "x"),
        user("eve", "x"),
        unproved("ann"),
        unproved("eve"),
    ] {
        let Ok((mut client, _)) = Client::connect(port, &login) else { continue };
        for topic in TOPICS {
            if client.publish(topic, b"", 1)? < 0x80 {
                rights.push(format!("{} writes {topic}", login.client_id));
            }
        }
        root.publish_retained("secret/retained", b"x", 1)?;
        client.subscribe("#", 1)?;
        TOPICS
            .iter()
            .chain(&["end"])
            .try_for_each(|topic| root.publish(topic, b"", 1).map(drop))?;
        loop {
            let topic = client.received()?.topic;
            rights.push(format!("{} reads {topic}", login.client_id));
            if topic == "end" {
                break;
            }
        }
    }
    Ok(rights)
}

#[test]
fn imported_users_have_the_same_permissions_as_in_mosquitto() -> Result<()> {
    let Some((etc, port)) = configure(&["root", "ann", "bob smith"].map(String::from), ACL)? else {
        return Ok(());
    };
    let _mosquitto = run(&etc, "mosquitto.conf", port)?;
    etc.import("mosquitto.conf", None, 0)?;
    let mut cluster = etc.start(1)?;
    let node = &mut cluster.nodes[0];
    assert_eq!(rights(node.mqtt_port())?, rights(port)?);
    let groups = [("$share/g/#", 0), ("$share/g/public/#", 0)];
    assert_eq!(connect(node, &Connect::new("guest"))?.subscribe_with(&groups, &[])?, [0x87, 0]);

    // Create a session for `ann` without her real password, by putting a temporary password file
    // first in the authentication chain, as the migration guide describes.
    let imported = node.options.config.clone().unwrap();
    std::fs::write(etc.path("temporary.csv"), "user_id,password\nann,temporary\n")?;
    let first =
        format!("authentication = [{{ bootstrap_file = {:?} }}, ", etc.path("temporary.csv"));
    node.write_config(&imported.replace("authentication = [", &first))?;
    reload(node)?;
    connect(node, &user("ann", "temporary").persistent())?.subscribe("#", 1)?;
    node.write_config(&imported)?;
    node.stop()?;
    node.start()?;
    let mut root = connect(node, &user("root", "secret"))?;
    root.publish("secret/x", b"denied", 1)?;
    root.publish("news", b"queued", 1)?;
    assert_eq!(connect(node, &user("ann", "secret").persistent())?.payload()?, b"queued");
    Ok(())
}

/// Records which logins and publishes a listener with a mount point accepts, and which topics
/// clients inside and outside the mount point receive.
fn mounted_decisions(plain: u16, mounted: u16) -> Result<Vec<String>> {
    let (mut root, mut seen) = (Client::connect(plain, &user("root", "secret"))?.0, Vec::new());
    root.subscribe("#", 1)?;
    for (password, will) in
        [("secret", "open/will"), ("later", "open/will"), ("later", "closed/will")]
    {
        let Ok((mut ann, _)) =
            Client::connect(mounted, &user("ann", password).will(will, b"", 1, false))
        else {
            continue;
        };
        ann.subscribe("open/#", 1)?;
        for topic in ["open/a", "closed/a", "m/open/a"] {
            seen.push(format!(
                "{password} {will}: writes {topic}: {}",
                ann.publish(topic, b"", 1)? < 0x80
            ));
        }
        // Strip the mount point before comparing, because mosquitto 2.0.11 leaves it in the topic,
        // contrary to its manual.
        seen.push(format!("ann reads {}", ann.received()?.topic.trim_start_matches("m/")));
        drop(ann);
        while let Ok(Some(Packet::Publish { topic, .. })) = root.receive(Duration::from_secs(2)) {
            seen.push(format!("root reads {topic}"));
        }
    }
    Ok(seen)
}

#[test]
fn mount_point_denied_will_and_duplicate_user_behave_as_in_mosquitto() -> Result<()> {
    let acl = "user root\ntopic #\nuser ann\ntopic m/open/#\n";
    let Some((etc, port)) = configure(&["root", "ann"].map(String::from), acl)? else {
        return Ok(());
    };
    let append = |name: &str, more: &str| {
        std::fs::write(etc.path(name), std::fs::read_to_string(etc.path(name))? + more)
    };
    Running::start(
        Command::new("mosquitto_passwd")
            .args(["-b", "-c"])
            .arg(etc.path("later"))
            .args(["ann", "later"]),
    )?
    .finish()?;
    append("passwd", &std::fs::read_to_string(etc.path("later"))?)?;
    let mounted = free_port()?.port();
    append("mosquitto.conf", &format!("listener {mounted} 127.0.0.1\nmount_point m/\n"))?;
    let of_mosquitto = {
        let _mosquitto = run(&etc, "mosquitto.conf", mounted)?;
        mounted_decisions(port, mounted)?
    };
    assert!(of_mosquitto.contains(&"root reads m/open/will".to_owned()), "{of_mosquitto:#?}");
    etc.import("mosquitto.conf", None, 0)?;
    let cluster = etc.start(1)?;
    assert_eq!(mounted_decisions(cluster.nodes[0].mqtt_port(), mounted)?, of_mosquitto);
    Ok(())
}
