//! The certificates that all nodes of a cluster present to those who pin them, and on TLS listeners
//! without a certificate of their own (decisions 59 and 69).

use serde::{Deserialize, Serialize};
use spanmq_state::command::AccessCommand;
use spanmq_state::{AccessKind, Revision, SecretText, State};
use spanmq_tls::CLUSTER_NAME;

use crate::{Site, digest};

/// A certificate and its key, both as PEM text.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Pair {
    certificate: String,
    key: SecretText,
}

/// The cluster's certificates. There are several only during a rotation.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SelfSigned {
    #[serde(flatten)]
    oldest: Pair,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    later: Vec<Pair>,
    /// After a rotation: the digest of the cluster's first certificate, and the number of changes since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    history: Option<(String, u32)>,
}

impl SelfSigned {
    /// The name of its record in the replicated table of users.
    pub const RECORD: &str = "tls/self_signed";

    /// A certificate with a new key.
    ///
    /// # Errors
    /// The system has no source of randomness.
    pub fn generate() -> Result<Self, rcgen::Error> {
        let key = rcgen::KeyPair::generate()?;
        let mut params = rcgen::CertificateParams::new([CLUSTER_NAME.to_owned()])?;
        params.distinguished_name.push(rcgen::DnType::CommonName, CLUSTER_NAME);
        let certificate = params.self_signed(&key)?.pem();
        let oldest = Pair { certificate, key: SecretText::new(key.serialize_pem()) };
        Ok(Self { oldest, later: Vec::new(), history: None })
    }

    pub fn find(state: &State) -> Option<Self> {
        Self::from_record(state.access().get(AccessKind::User, Self::RECORD)?.record.reveal())
    }

    /// The revision of the stored record, if there is one.
    pub fn revision(state: &State) -> Option<Revision> {
        state.access().get(AccessKind::User, Self::RECORD).map(|it| it.revision)
    }

    pub fn from_record(text: &str) -> Option<Self> {
        serde_json::from_str(text).ok()
    }

    pub fn to_record(&self) -> String {
        serde_json::to_string(self).expect("it has string keys only")
    }

    /// The command that stores these certificates, unless the record has changed since `revision`.
    pub fn put(&self, revision: Option<Revision>) -> AccessCommand {
        AccessCommand::Put {
            kind: AccessKind::User,
            name: Self::RECORD.into(),
            record: SecretText::new(self.to_record()),
            create_only: revision.is_none(),
            expected: revision,
        }
    }

    /// Each certificate and its key as PEM text, oldest first.
    pub fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        [&self.oldest].into_iter().chain(&self.later).map(|it| (&*it.certificate, it.key.reveal()))
    }

    /// The certificates as [`crate::Terms::authorities`].
    pub fn authorities(&self) -> Vec<String> {
        let base64 = |pem: &str| pem.lines().filter(|line| !line.starts_with('-')).collect();
        self.pairs().map(|(certificate, _)| base64(certificate)).collect()
    }

    /// Whether an old certificate is still to be withdrawn.
    pub fn is_rotating(&self) -> bool {
        !self.later.is_empty()
    }

    /// These certificates, followed by those of `newer`.
    #[must_use]
    pub fn followed_by(self, newer: Self) -> Self {
        let mut all = self.changed();
        all.later.extend([newer.oldest].into_iter().chain(newer.later));
        all
    }

    /// Only the newest certificate.
    #[must_use]
    pub fn finished(self) -> Self {
        let Self { oldest, mut later, history } = self.changed();
        Self { oldest: later.pop().unwrap_or(oldest), later: Vec::new(), history }
    }

    /// What the cluster keeps when these certificates are restored from a backup. A restore undoes no
    /// rotation, and removes no certificate that an invitation of the cluster pins.
    #[must_use]
    pub fn restored_into(self, state: &State) -> Self {
        let Some(live) = Self::find(state) else { return self };
        let ((first, changes), (live_first, live_changes)) = (self.history(), live.history());
        if first == live_first {
            return if changes > live_changes { self } else { live };
        }
        let pins = live.authorities();
        let is_pinning = |site: Site| {
            let was_invited = site.terms.authorities.iter().any(|it| pins.contains(it));
            site.terms.is_pinned() && (was_invited || !site.lacks_trust(Some(&live)))
        };
        if Site::all(state).any(is_pinning) { self.followed_by(live) } else { self }
    }

    fn history(&self) -> (String, u32) {
        self.history.clone().unwrap_or_else(|| (digest(&self.oldest.certificate), 0))
    }

    fn changed(self) -> Self {
        let (first, changes) = self.history();
        Self { history: Some((first, changes + 1)), ..self }
    }
}
