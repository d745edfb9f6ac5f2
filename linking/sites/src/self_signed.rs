//! The certificate that all nodes of a cluster present on TLS listeners without one of their own.
//! Invitations pin it (decision 59).

use serde::{Deserialize, Serialize};
use spanmq_state::command::AccessCommand;
use spanmq_state::{AccessKind, SecretText, State};

/// A certificate and its key, both as PEM text.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SelfSigned {
    pub certificate: String,
    pub key: SecretText,
}

impl SelfSigned {
    /// The name of its record in the replicated table of users.
    pub const RECORD: &str = "tls/self_signed";
    /// The only name in the certificate, which therefore stays valid when nodes or addresses change.
    pub const NAME: &str = "cluster.spanmq.invalid";

    pub fn find(state: &State) -> Option<Self> {
        Self::from_record(state.access().get(AccessKind::User, Self::RECORD)?.record.reveal())
    }

    pub fn from_record(text: &str) -> Option<Self> {
        serde_json::from_str(text).ok()
    }

    /// The command that stores this certificate, unless another node has stored one.
    pub fn create(&self) -> AccessCommand {
        let record = serde_json::to_string(self).expect("it has string keys only");
        AccessCommand::Put {
            kind: AccessKind::User,
            name: Self::RECORD.into(),
            record: SecretText::new(record),
            create_only: true,
            expected: None,
        }
    }
}
