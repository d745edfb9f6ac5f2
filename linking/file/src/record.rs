//! What the cluster remembers of one link in one node's file.

use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD_NO_PAD, Engine as _};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use crate::settings::Settings;

/// The length of a digest. It only has to tell an operator's values apart.
const DIGEST_BYTES: usize = 9;

/// Salted digests of a link's settings, by dotted name. It holds no value, because any setting may contain
/// a secret.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(tag = "v", rename = "1")]
pub(crate) struct Record {
    salt: u64,
    /// The settings that the file has, as they are written.
    pub(crate) written: BTreeMap<String, String>,
    /// The value that the file stood for when each setting was last edited, also if that was a default.
    values: BTreeMap<String, String>,
}

impl Record {
    pub(crate) fn new(salt: u64, written: &Settings, values: &Settings) -> Self {
        let mut record = Self { salt, written: BTreeMap::new(), values: BTreeMap::new() };
        (record.written, record.values) = (record.digests(written), record.digests(values));
        record
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        serde_json::from_str(text).ok()
    }

    pub(crate) fn to_text(&self) -> String {
        serde_json::to_string(self).expect("a record has string keys only")
    }

    pub(crate) fn digests(&self, settings: &Settings) -> BTreeMap<String, String> {
        settings.iter().map(|(name, value)| (name.to_owned(), self.digest(name, value))).collect()
    }

    /// Whether the file stood for this value.
    pub(crate) fn has_value(&self, name: &str, value: Option<&Value>) -> bool {
        self.values.get(name) == value.map(|value| self.digest(name, value)).as_ref()
    }

    pub(crate) fn set_value(&mut self, name: &str, value: Option<&Value>) {
        self.values.remove(name);
        let digest = value.map(|value| (name.to_owned(), self.digest(name, value)));
        self.values.extend(digest);
    }

    fn digest(&self, name: &str, value: &Value) -> String {
        let digest = Sha256::digest(format!("{} {name} {value}", self.salt));
        BASE64_STANDARD_NO_PAD.encode(&digest[..DIGEST_BYTES])
    }
}
