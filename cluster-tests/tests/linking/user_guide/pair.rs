//! Two clusters named as in EMQX's user guide. The guide's tests share them, one test at a time.

use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use cluster_tests::harness::Cluster;
use cluster_tests::harness::links::{Setup, create_link, running};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, date_time_ymd,
};
use serde_json::{Value, json};

pub(crate) const EAST: &str = "emqx-us-east";
pub(crate) const WEST: &str = "emqx-eu-west";
/// The link's username in the guide's example.
pub(crate) const USER: &str = "clink-user:us-east";
pub(crate) const PASSWORD: &str = "clink-password-no-one-knows";

/// TTL of link actors. Heartbeats scale with it, so each side soon notices changes on the other.
const TTL: Duration = Duration::from_secs(6);

pub(crate) struct Pair {
    pub(crate) east: Cluster,
    pub(crate) west: Cluster,
    /// The CA that signed the certificates of the west cluster's TLS listeners.
    pub(crate) authority: Authority,
    /// The CA for client certificates that the west cluster's `ssl:mutual` listener trusts.
    pub(crate) clients: Authority,
}

/// Runs one test with exclusive use of both clusters, after deleting all their links.
pub(crate) fn paragraph(test: impl FnOnce(&Pair) -> anyhow::Result<()>) -> anyhow::Result<()> {
    let pair = shared()?;
    let pair = pair.lock().unwrap_or_else(PoisonError::into_inner);
    for node in [&pair.east.nodes[0], &pair.west.nodes[0]] {
        node.rest().put("/cluster/links", &json!([]))?.expect(200)?;
    }
    test(&pair)
}

/// Returns the shared clusters, starting them if needed. They stop when no test uses or awaits
/// them.
fn shared() -> anyhow::Result<Arc<Mutex<Pair>>> {
    static PAIR: Mutex<Weak<Mutex<Pair>>> = Mutex::new(Weak::new());
    let mut known = PAIR.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(pair) = known.upgrade() {
        return Ok(pair);
    }
    let pair = Arc::new(Mutex::new(Pair::start()?));
    *known = Arc::downgrade(&pair);
    Ok(pair)
}

/// Builds an ACL with the rule of EMQX's guide for link clients, and a rule for ordinary clients.
fn acl(clientid: &str) -> String {
    format!(
        "%% Allows the MQTT clients of cluster linking to operate \"$LINK/#\"\n\
         {{allow, {{clientid, {{re, \"^{clientid}\"}}}}, all, [\"$LINK/#\"]}}.\n\
         {{allow, all, all, [\"#\"]}}.\n"
    )
}

impl Pair {
    fn start() -> anyhow::Result<Self> {
        let (authority, clients) = (Authority::new("servers")?, Authority::new("clients")?);
        let users = format!("user_id,password,is_superuser\n{USER},{PASSWORD},false\n");
        let login =
            "authentication = [{ bootstrap_file = \"DIR/users.csv\", bootstrap_type = plain }]";
        let listener = |name: &str, certificate: &str, more: &str| {
            format!(
                "listeners.ssl.{name} {{ bind = \"127.0.0.1:0\", ssl_options {{ \
                 certfile = \"DIR/{certificate}.pem\", keyfile = \"DIR/{certificate}.key\", {more} }} }}"
            )
        };
        let mutual =
            "verify = verify_peer, fail_if_no_peer_cert = true, cacertfile = \"DIR/clients.pem\"";
        let mut west = Setup::short_ttl(TTL)
            .config(login)
            .config(&listener("default", "good", "verify = verify_none"))
            .config(&listener("expired", "expired", "verify = verify_none"))
            .config(&listener("mutual", "good", mutual))
            .file("users.csv", &users)
            .file("clients.pem", &clients.pem())
            .file("acl.conf", &acl("clink-us-east"));
        for (name, expired) in [("good", false), ("expired", true)] {
            let (certificate, key) = authority.issue("localhost", expired)?;
            west =
                west.file(&format!("{name}.pem"), &certificate).file(&format!("{name}.key"), &key);
        }
        let east = Setup::short_ttl(TTL).file("acl.conf", &acl("clink-eu-west"));
        Ok(Self { east: east.start(EAST, 1)?, west: west.start(WEST, 1)?, authority, clients })
    }

    /// The request body for the link from east to west, with `fields` overriding the defaults.
    pub(crate) fn to_west(&self, fields: Value) -> Value {
        let server = format!("127.0.0.1:{}", self.west.nodes[0].mqtt_port());
        body(WEST, &server, "clink-us-east", fields)
    }

    /// The request body for the link from west to east, with `fields` overriding the defaults.
    pub(crate) fn to_east(&self, fields: Value) -> Value {
        let server = format!("127.0.0.1:{}", self.east.nodes[0].mqtt_port());
        body(EAST, &server, "clink-eu-west", fields)
    }

    /// Links both clusters and waits until both links run.
    pub(crate) fn link(&self, to_west: Value, to_east: Value) -> anyhow::Result<()> {
        create_link(&self.east, &self.to_west(to_west))?;
        create_link(&self.west, &self.to_east(to_east))?;
        running(&self.east, WEST)?;
        running(&self.west, EAST)
    }

    /// The `server` value of a link to one of the west cluster's TLS listeners.
    pub(crate) fn tls_server(&self, host: &str, listener: &str) -> String {
        let address = self.west.nodes[0].addresses().mqtt[&format!("ssl:{listener}")];
        format!("{host}:{}", address.port())
    }
}

fn body(name: &str, server: &str, clientid: &str, fields: Value) -> Value {
    let topics = ["global/#"];
    let mut body = json!({
        "name": name, "server": server, "clientid": clientid, "topics": topics, "pool_size": 2,
    });
    if let (Some(body), Value::Object(fields)) = (body.as_object_mut(), fields) {
        body.extend(fields);
    }
    body
}

/// A certificate authority of these tests.
pub(crate) struct Authority(CertifiedIssuer<'static, KeyPair>);

impl Authority {
    pub(crate) fn new(name: &str) -> anyhow::Result<Self> {
        let mut params = CertificateParams::new(Vec::new())?;
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        Ok(Self(CertifiedIssuer::self_signed(params, KeyPair::generate()?)?))
    }

    pub(crate) fn pem(&self) -> String {
        self.0.pem()
    }

    /// Certificate and key for `name`, both as PEM text.
    pub(crate) fn issue(&self, name: &str, expired: bool) -> anyhow::Result<(String, String)> {
        let mut params = CertificateParams::new(vec![name.to_owned()])?;
        params.distinguished_name.push(DnType::CommonName, name);
        if expired {
            params.not_before = date_time_ymd(2001, 1, 1);
            params.not_after = date_time_ymd(2002, 1, 1);
        }
        let key = KeyPair::generate()?;
        Ok((params.signed_by(&key, &self.0)?.pem(), key.serialize_pem()))
    }
}
