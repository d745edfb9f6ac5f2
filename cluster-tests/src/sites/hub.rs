//! A hub cluster for sites to link to, with a TLS listener and its own CA.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use anyhow::Result;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use serde_json::Value;
use tempfile::TempDir;

use crate::harness::{Cluster, NodeOptions, WAIT_TIMEOUT, command, eventually, on_node};

pub struct Hub {
    pub cluster: Cluster,
    root: CertifiedIssuer<'static, KeyPair>,
    dir: TempDir,
}

impl Hub {
    /// Starts a hub of `size` nodes that sites reach at `host`.
    ///
    /// # Errors
    /// When the hub does not start.
    pub fn start(size: usize, host: Ipv4Addr) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let root = CertifiedIssuer::self_signed(authority("root"), KeyPair::generate()?)?;
        certify(&dir, &root, &host.to_string())?;
        let [ca, cert, key] = ["ca.pem", "cert.pem", "key.pem"].map(|name| dir.path().join(name));
        let config = |port: u16| {
            format!(
                "listeners.ssl.sites {{ bind = \"{host}:{port}\"\n\
                 ssl_options {{ cacertfile = {ca:?}, certfile = {cert:?}, keyfile = {key:?} }} }}\n\
                 allow_anonymous = true, authorization.no_match = allow\n\
                 dashboard.default_password = \"correct horse\"\n"
            )
        };
        let flags = vec!["--join-token".into(), command(&["cluster", "secret"], &[], b"", 0)?.0];
        let options = NodeOptions { flags, config: Some(config(0)), ..NodeOptions::default() };
        let mut cluster = Cluster::start_with("hub", size, &options)?;
        for node in &mut cluster.nodes {
            // Pin the port: invitations contain it, so it must stay the same after a restart.
            node.write_config(&config(node.addresses().mqtt["ssl:sites"].port()))?;
        }
        let hub = Self { cluster, root, dir };
        // Retry a trial invitation, because a node announces its listeners shortly after it becomes
        // ready.
        eventually(WAIT_TIMEOUT, || hub.invite("trial --topic t --replace"))?;
        hub.cluster.nodes[0].rest().delete("/sites/trial")?.expect(204)?;
        Ok(hub)
    }

    /// The TLS listener of each node.
    #[must_use]
    pub fn listeners(&self) -> Vec<SocketAddr> {
        self.cluster.nodes.iter().map(|node| node.addresses().mqtt["ssl:sites"]).collect()
    }

    #[must_use]
    pub fn ca_file(&self) -> PathBuf {
        self.dir.path().join("ca.pem")
    }

    /// Writes a certificate with a new key and a new intermediate, for the next start.
    ///
    /// # Errors
    /// When the files cannot be written.
    pub fn renew_certificate(&self) -> Result<()> {
        certify(&self.dir, &self.root, &self.listeners()[0].ip().to_string())
    }

    /// Writes a certificate under a new root, for the next start or reload.
    ///
    /// # Errors
    /// When the files cannot be written.
    pub fn replace_root(&mut self) -> Result<()> {
        self.root = CertifiedIssuer::self_signed(authority("next root"), KeyPair::generate()?)?;
        self.renew_certificate()
    }

    /// Runs `spanmq link invite WORDS` and returns the token.
    ///
    /// # Errors
    /// When the command fails.
    pub fn invite(&self, words: &str) -> Result<String> {
        let words: Vec<_> = ["link", "invite"].into_iter().chain(words.split(' ')).collect();
        Ok(on_node(&self.cluster.nodes[0], &words, 0)?.0)
    }

    /// Lists the sites that have this `status`, from the REST API of the hub's first node.
    ///
    /// # Errors
    /// When the first node does not answer.
    pub fn sites(&self, status: &str) -> Result<Vec<Value>> {
        let path = format!("/sites?limit=10000&status={status}");
        Ok(serde_json::from_value(
            self.cluster.nodes[0].rest().get(&path)?.expect(200)?["data"].take(),
        )?)
    }
}

fn authority(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

fn certify(dir: &TempDir, root: &CertifiedIssuer<'static, KeyPair>, host: &str) -> Result<()> {
    let issuer = CertifiedIssuer::signed_by(authority("issuer"), KeyPair::generate()?, root)?;
    let key = KeyPair::generate()?;
    let own = CertificateParams::new([host.to_owned()])?.signed_by(&key, &issuer)?;
    fs::write(dir.path().join("ca.pem"), root.pem())?;
    fs::write(dir.path().join("cert.pem"), own.pem() + &issuer.pem())?;
    Ok(fs::write(dir.path().join("key.pem"), key.serialize_pem())?)
}
