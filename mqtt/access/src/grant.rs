//! What an HTTP response or a token grants one connection: an ACL, attributes and an expiry time.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::acl::{Acl, BadClientAcl, Decision};
use crate::client::{Action, Subject, UNVERIFIED_USERNAME};

/// The name of a hidden client attribute that holds the time at which the client loses its
/// permissions. It is an attribute because journals store the serialized `Grant`, which has no
/// field for it.
const RIGHTS_END: &str = "\0rights_end_ms";
/// The hidden client attribute that holds the maximum age of messages for the client.
const MAX_AGE: &str = "\0max_age_s";

/// Takes the place of a grant's ACL once its permissions have expired.
static EXPIRED: LazyLock<Option<Acl>> =
    LazyLock::new(|| Acl::parse("expired token", "{deny, all}.").ok());

/// The ACL, attributes and expiry of a login. Serialized when the connection is relayed to another
/// node.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(try_from = "Source", into = "Source")]
pub struct Grant {
    source: Source,
    acl: Option<Acl>,
    /// Whether the permissions have expired. `source` keeps their end, so that they also expire in a
    /// deserialized copy.
    has_expired: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Source {
    acl_json: Option<String>,
    client_attrs: BTreeMap<String, String>,
    expires_at_ms: Option<u64>,
}

impl Grant {
    /// Builds a grant from a login's ACL, attributes and expiry. Non-string attributes are skipped.
    ///
    /// # Errors
    /// [`BadClientAcl`].
    pub fn new(
        acl: &Value,
        client_attrs: &Value,
        expires_at_ms: Option<u64>,
    ) -> Result<Self, BadClientAcl> {
        let attrs = client_attrs.as_object().into_iter().flatten();
        let attrs = attrs.filter_map(|(name, value)| Some((name.clone(), value.as_str()?.into())));
        let acl_json = (!acl.is_null()).then(|| acl.to_string());
        Source { acl_json, client_attrs: attrs.collect(), expires_at_ms }.try_into()
    }

    /// When the connection must be closed, in Unix milliseconds.
    pub fn expires_at_ms(&self) -> Option<u64> {
        self.source.expires_at_ms
    }

    /// Changes the grant so that expiry revokes the client's permissions instead of closing its
    /// connection.
    #[must_use]
    pub fn ending_rights_only(mut self) -> Self {
        let end = self.source.expires_at_ms.take();
        self.source
            .client_attrs
            .extend(end.map(|at_ms| (RIGHTS_END.to_owned(), at_ms.to_string())));
        self
    }

    /// Returns a deny-all replacement for this grant if its permissions have expired by `now_ms`.
    pub fn without_rights(&self, now_ms: u64) -> Option<Self> {
        self.source
            .client_attrs
            .get(RIGHTS_END)?
            .parse()
            .ok()
            .filter(|end_ms: &u64| *end_ms <= now_ms && !self.has_expired)?;
        Some(Self { has_expired: true, ..self.clone() })
    }

    /// The grant as it was at the login, if this is a result of [`Self::without_rights`].
    pub fn before_expiry(&self) -> Option<Self> {
        self.has_expired.then(|| self.source.clone().try_into().ok())?
    }

    /// Whether this is a result of [`Self::without_rights`].
    #[must_use]
    pub fn has_expired(&self) -> bool {
        self.has_expired
    }

    /// Lets messages for the client expire at this age.
    #[must_use]
    pub fn with_max_age(mut self, seconds: Option<u32>) -> Self {
        self.source.client_attrs.extend(seconds.map(|it| (MAX_AGE.to_owned(), it.to_string())));
        self
    }

    pub fn max_age_s(&self) -> Option<u32> {
        self.source.client_attrs.get(MAX_AGE)?.parse().ok()
    }

    /// Marks the client's username as its own choice, which can only take rights away.
    #[must_use]
    pub fn with_unverified_username(mut self) -> Self {
        self.source.client_attrs.insert(UNVERIFIED_USERNAME.to_owned(), String::new());
        self
    }

    /// The grant of a login that has nothing but an unverified username. All such clients share it.
    pub fn of_unverified_username() -> Arc<Self> {
        static SHARED: LazyLock<Arc<Grant>> = LazyLock::new(|| {
            let source =
                Source { acl_json: None, client_attrs: BTreeMap::new(), expires_at_ms: None };
            Arc::new(Grant { source, acl: None, has_expired: false }.with_unverified_username())
        });
        SHARED.clone()
    }

    pub fn has_unverified_username(&self) -> bool {
        self.source.client_attrs.contains_key(UNVERIFIED_USERNAME)
    }

    pub fn client_attrs(&self) -> &BTreeMap<String, String> {
        &self.source.client_attrs
    }

    /// The ACL of the login, also after its expiry, which ends no subscription.
    pub fn acl(&self) -> Option<&Acl> {
        self.acl.as_ref()
    }

    /// The decision of the client's own ACL, if one of its rules matches.
    pub fn check(
        &self,
        client: &Subject<'_>,
        action: Action,
        topic: &str,
    ) -> Option<Decision<&str>> {
        let acl = if self.has_expired { &*EXPIRED } else { &self.acl };
        Some(acl.as_ref()?.check_subject(client, action, topic)).filter(Decision::is_final)
    }
}

impl TryFrom<Source> for Grant {
    type Error = BadClientAcl;

    fn try_from(source: Source) -> Result<Self, BadClientAcl> {
        Ok(Self {
            acl: source.acl_json.as_deref().map(Acl::from_json).transpose()?,
            source,
            has_expired: false,
        })
    }
}

impl From<Grant> for Source {
    fn from(grant: Grant) -> Self {
        grant.source
    }
}

impl PartialEq for Grant {
    fn eq(&self, other: &Self) -> bool {
        self.source == other.source && self.has_expired == other.has_expired
    }
}

impl Eq for Grant {}

/// A successful login by HTTP or JWT.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Accepted {
    pub is_superuser: bool,
    /// The `sub` claim of a token.
    pub subject: Option<String>,
    pub grant: Grant,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expired_permissions_expire_again_in_a_deserialized_grant() {
        let grant = Grant::new(&Value::Null, &Value::Null, Some(5)).unwrap().ending_rights_only();
        let expired = grant.without_rights(5).unwrap();
        assert_eq!(expired.without_rights(6), None);
        assert_eq!((grant.before_expiry(), expired.before_expiry()), (None, Some(grant)));
        let copy: Grant = serde_json::from_value(serde_json::json!(expired)).unwrap();
        assert_eq!(copy.without_rights(6), Some(expired));
    }
}
