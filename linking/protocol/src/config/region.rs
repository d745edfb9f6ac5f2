//! The `region` section of a cluster link: the clients that may change region, and the cluster whose
//! logins are copied (docs/regions.md).

use serde::{Deserialize, Serialize};

use super::ValidationError;
use super::fields::Fields;
use crate::ids::belongs_to_link;

const PREFIXES_MAX: usize = 100;
const NAME_BYTES_MAX: usize = 254;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Region {
    /// Client ID prefixes, sorted. An empty prefix selects all clients.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub clients: Vec<String>,
    /// The name of the cluster whose users, rules and bans the others copy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub logins_from: Option<String>,
}

impl Region {
    pub fn is_set(&self) -> bool {
        *self != Self::default()
    }

    /// Whether a client has only one connection in both regions. Links and sites are never selected.
    pub fn selects(&self, client_id: &str) -> bool {
        self.clients.iter().any(|prefix| client_id.starts_with(prefix))
            && !belongs_to_link(client_id)
    }

    pub(super) fn read(fields: &mut Fields<'_, '_>) -> Self {
        let mut clients = fields.texts("clients").unwrap_or_default();
        clients.sort_unstable();
        clients.dedup();
        if clients.len() > PREFIXES_MAX || clients.iter().any(|it| it.len() > NAME_BYTES_MAX) {
            let advice =
                format!("Use at most {PREFIXES_MAX} prefixes of up to {NAME_BYTES_MAX} bytes.");
            fields.fail("clients", ValidationError::advised("invalid_clients", &advice));
        } else if clients.iter().any(|prefix| prefix.ends_with(['*', '#'])) {
            let advice = r#"Use the start of the client IDs without a wildcard, such as "truck-". "" selects all clients."#;
            fields.fail("clients", ValidationError::advised("invalid_clients", advice));
        }
        let logins_from = fields.advised(
            "logins_from",
            |name| (name.len() <= NAME_BYTES_MAX).then(|| name.to_owned()),
            "Use the name of the cluster whose logins are copied.",
        );
        Self { clients, logins_from: logins_from.filter(|name| !name.is_empty()) }
    }
}
