//! Enrolment with valid and invalid join tokens, certificate files, and renewal.

use std::{os::unix::fs::PermissionsExt, path::PathBuf, sync::Arc, time::Duration};

use bytes::Bytes;
use spanmq_port::{
    CaError, Credentials, DialMap, EnrolError, JoinToken, PortTuning, Security, enrol,
};
use time::OffsetDateTime;

use crate::common::*;

struct First {
    _dir: tempfile::TempDir,
    credentials: Arc<Credentials>,
    node: Node,
}

async fn first() -> First {
    let dir = tempfile::tempdir().unwrap();
    let credentials = Credentials::init(&dir.path().join("tls"), "east", "n1").unwrap();
    let security = Security::Tls(Arc::clone(&credentials));
    let node = start(NodeOptions { security, ..options(1) }).await;
    First { _dir: dir, credentials, node }
}

struct Joiner {
    _dir: tempfile::TempDir,
    tls: PathBuf,
}

impl Joiner {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let tls = dir.path().join("tls");
        Self { _dir: dir, tls }
    }

    async fn enrol(&self, at: &Node, token: &JoinToken) -> Result<Arc<Credentials>, EnrolError> {
        let (map, tuning) = (DialMap::default(), PortTuning::default());
        enrol(&at.address(), &map, token, "n2", &self.tls, &tuning).await
    }
}

/// Formats an error and its causes as one string.
fn error_chain(error: &dyn std::error::Error) -> String {
    error.source().map_or(error.to_string(), |cause| format!("{error}: {}", error_chain(cause)))
}

#[tokio::test]
async fn node_enrolled_with_a_valid_token_can_enrol_others() {
    let first = first().await;
    let token = first.credentials.token(None).unwrap();
    let (second, third) = (Joiner::new(), Joiner::new());
    let credentials = second.enrol(&first.node, &token).await.unwrap();
    assert_eq!(credentials.fingerprint(), first.credentials.fingerprint());
    let loaded = Credentials::load(&second.tls).unwrap().unwrap();
    let b = start(NodeOptions { security: Security::Tls(loaded), ..options(2) }).await;
    let peer = first.node.knows(&b);
    up(&peer).await;
    assert!(peer.raft(ECHO, Bytes::from_static(b"x"), TIMEOUT).await.is_ok());
    up(&b.knows(&first.node)).await;

    // A token issued by either node is accepted by the other.
    third.enrol(&b, &token).await.unwrap();
    let seconds = credentials.token(Some(Duration::from_secs(3_600))).unwrap();
    Joiner::new().enrol(&first.node, &seconds).await.unwrap();
    assert_eq!(first.node.context.counters().snapshot().enrolled, 2);
}

#[tokio::test]
async fn wrong_token_secret_is_refused_counted_and_writes_no_files() {
    let (first, other) = (first().await, first().await);
    let right = first.credentials.token(None).unwrap();
    let mut wrong = other.credentials.token(None).unwrap();
    wrong.fingerprint = right.fingerprint;
    let joiner = Joiner::new();
    let refused = joiner.enrol(&first.node, &wrong).await.unwrap_err();
    assert!(error_chain(&refused).contains("print a new one"), "{}", error_chain(&refused));
    assert!(!joiner.tls.exists());
    eventually(|| first.node.context.counters().snapshot().enrol_refused == 1).await;
    joiner.enrol(&first.node, &right).await.unwrap();
}

#[tokio::test]
async fn token_with_a_tampered_expiry_is_refused() {
    let first = first().await;
    let token = first.credentials.token(Some(Duration::from_secs(60))).unwrap();
    let mut forever = token;
    forever.expires_unix_s = 0;
    let refused = Joiner::new().enrol(&first.node, &forever).await.unwrap_err();
    assert!(error_chain(&refused).contains("was changed"), "{}", error_chain(&refused));
}

#[tokio::test]
async fn joining_node_detects_a_token_of_another_cluster() {
    let (first, other) = (first().await, first().await);
    let token = other.credentials.token(None).unwrap();
    let refused = Joiner::new().enrol(&first.node, &token).await.unwrap_err();
    assert!(matches!(refused, EnrolError::WrongCluster { .. }), "{refused:?}");
    assert!(refused.to_string().contains("does not belong to the cluster that made this"));
}

#[tokio::test]
async fn second_enrolment_does_not_overwrite_certificates() {
    let first = first().await;
    let token = first.credentials.token(None).unwrap();
    let joiner = Joiner::new();
    joiner.enrol(&first.node, &token).await.unwrap();
    let before = std::fs::read(joiner.tls.join("node.pem")).unwrap();
    let again = joiner.enrol(&first.node, &token).await;
    assert!(matches!(again, Err(EnrolError::Store(CaError::Exists { .. }))));
    assert_eq!(std::fs::read(joiner.tls.join("node.pem")).unwrap(), before);
}

#[test]
fn init_creates_owner_only_certificate_files_and_never_overwrites_them() {
    let dir = tempfile::tempdir().unwrap();
    let tls = dir.path().join("tls");
    assert!(Credentials::load(&tls).unwrap().is_none());
    let made = Credentials::init(&tls, "east", "n1").unwrap();
    let mode = |path: &PathBuf| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(&tls), 0o700);
    for file in ["cluster-ca.pem", "cluster-ca.key", "node.pem"] {
        assert_eq!(mode(&tls.join(file)), 0o600, "{file}");
    }
    assert!(matches!(Credentials::init(&tls, "east", "n1"), Err(CaError::Exists { .. })));
    let loaded = Credentials::load(&tls).unwrap().unwrap();
    assert_eq!(loaded.fingerprint(), made.fingerprint());
    assert!(!format!("{loaded:?}").contains("PRIVATE"));
}

#[test]
fn init_removes_the_staging_directory_left_by_a_crash() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("tls.new")).unwrap();
    std::fs::write(dir.path().join("tls.new/cluster-ca.key"), "half").unwrap();
    Credentials::init(&dir.path().join("tls"), "east", "n1").unwrap();
    assert!(!dir.path().join("tls.new").exists());
}

#[test]
fn load_error_names_the_missing_certificate_file() {
    let dir = tempfile::tempdir().unwrap();
    let tls = dir.path().join("tls");
    Credentials::init(&tls, "east", "n1").unwrap();
    std::fs::remove_file(tls.join("cluster-ca.key")).unwrap();
    let missing = Credentials::load(&tls).unwrap_err();
    assert!(missing.to_string().contains("cluster-ca.key is missing"), "{missing}");
    std::fs::write(tls.join("cluster-ca.key"), "rubbish").unwrap();
    assert!(Credentials::load(&tls).is_err());
}

#[tokio::test]
async fn certificate_is_renewed_in_the_last_third_of_its_lifetime() {
    let dir = tempfile::tempdir().unwrap();
    let tls = dir.path().join("tls");
    let old = Credentials::init(&tls, "east", "n1").unwrap();
    let days = |days| OffsetDateTime::now_utc() + time::Duration::days(days);
    assert!(old.renew_if_due(&tls, "n1", days(200)).unwrap().is_none());
    let new = old.renew_if_due(&tls, "n1", days(300)).unwrap().unwrap();
    assert!(new.not_after() > old.not_after());
    assert_eq!(new.fingerprint(), old.fingerprint());
    let loaded = Credentials::load(&tls).unwrap().unwrap();
    assert_eq!(loaded.not_after(), new.not_after());
    assert!(!loaded.renewal_is_due(days(300)));
}

#[tokio::test]
async fn certificate_renewal_keeps_existing_connections_open() {
    let first = first().await;
    let token = first.credentials.token(None).unwrap();
    let second = Joiner::new().enrol(&first.node, &token).await.unwrap();
    let b = start(NodeOptions { security: Security::Tls(second), ..options(2) }).await;
    let peer = b.knows(&first.node);
    up(&peer).await;
    let renewed = Joiner::new().enrol(&first.node, &token).await.unwrap();
    b.context.replace_security(Security::Tls(renewed));
    assert!(peer.raft(ECHO, Bytes::new(), TIMEOUT).await.is_ok());
    assert_eq!(peer.counters().snapshot().reconnects, 0);
    soon(peer.wire(0).connect()).await.unwrap();
}
