//! Client-side TLS settings of a link (docs/linking.md).

use super::fields::Fields;
use super::{Secret, ValidationError};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SslConfig {
    /// Whether the link connects with TLS. Default: true if another setting is meant for TLS.
    pub enable: bool,
    /// A file path, or inline PEM text that each node saves to a file (C-10). `None` selects the
    /// system's root certificates.
    pub cacertfile: Option<String>,
    pub certfile: Option<String>,
    /// A file path, or the inline PEM key until the node has saved it to a file.
    pub keyfile: Option<Secret>,
    /// Password of the private key.
    pub password: Option<Secret>,
    /// Whether the server's certificate is verified. Default: `verify_peer`.
    pub verify: Verify,
    /// The name sent as SNI. Default: the server's host name, unless it is an IP address.
    pub server_name_indication: ServerName,
    /// Maximum number of intermediate certificates in a chain. Default: 10.
    pub depth: u32,
    /// The allowed TLS versions. Default: 1.3 and 1.2.
    pub versions: Vec<TlsVersion>,
    /// Protocol names offered in the handshake. Default: none.
    pub alpn: Vec<String>,
    /// Fields that are accepted and stored but have no effect (docs/linking.md). Holds only values
    /// that differ from their defaults.
    pub ignored: Map<String, Value>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verify {
    #[serde(rename = "verify_peer")]
    Peer,
    #[serde(rename = "verify_none")]
    None,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ServerName {
    FromServer,
    Name(String),
    Disable,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TlsVersion {
    #[serde(rename = "tlsv1.2")]
    V1_2,
    #[serde(rename = "tlsv1.3")]
    V1_3,
}

impl Default for SslConfig {
    fn default() -> Self {
        SslConfig {
            enable: false,
            cacertfile: None,
            certfile: None,
            keyfile: None,
            password: None,
            verify: Verify::Peer,
            server_name_indication: ServerName::FromServer,
            depth: 10,
            versions: vec![TlsVersion::V1_3, TlsVersion::V1_2],
            alpn: Vec::new(),
            ignored: Map::new(),
        }
    }
}

/// Whether a file field holds PEM text instead of a path (C-10).
pub(super) fn is_pem(text: &str) -> bool {
    text.contains("-----BEGIN")
}

/// Returns the path, relative to each node's data folder, at which a field's inline PEM text is
/// saved (C-10). API responses show this path instead of the text.
pub fn pem_path(link: &str, field: &str) -> String {
    format!("{PEM_FOLDER}{link}/{}.pem", field.trim_end_matches("file"))
}

const PEM_FOLDER: &str = "certs/cluster/links/";

/// Whether `shown` is a path that [`pem_path`] returns for `field` of any link.
pub(super) fn is_pem_path(field: &str, shown: &str) -> bool {
    let link = shown.rfind(PEM_FOLDER).and_then(|at| shown.get(at + PEM_FOLDER.len()..));
    let name = link.and_then(|rest| rest.split_once('/')).map(|(_, name)| name);
    name.and_then(|name| name.strip_suffix(".pem")) == Some(field.trim_end_matches("file"))
}

impl SslConfig {
    /// Returns a digest that identifies the inline certificates without showing them, or `None` if
    /// there are none. Private keys are not included.
    pub fn certificates_digest(&self) -> Option<String> {
        let texts: Vec<&str> = [&self.cacertfile, &self.certfile]
            .into_iter()
            .filter_map(|text| text.as_deref().filter(|text| is_pem(text)))
            .collect();
        let digest = Sha256::digest(texts.join("\n").as_bytes());
        let hex = digest.iter().take(16).map(|byte| format!("{byte:02x}")).collect::<String>();
        (!texts.is_empty()).then(|| format!("sha256:{hex}"))
    }

    /// Whether any certificate or key is given as a file path, which must exist on each node
    /// (C-10).
    pub fn names_files(&self) -> bool {
        let key = self.keyfile.as_ref().map(Secret::reveal);
        let fields = [self.cacertfile.as_deref(), self.certfile.as_deref(), key];
        fields.into_iter().flatten().any(|text| !is_pem(text))
    }

    /// Returns the `(field, text)` pairs that hold inline PEM text. The caller saves each under
    /// `certs/cluster/links/<name>/` and replaces the text with the path.
    pub fn inline_pems(&self) -> Vec<(&'static str, &str)> {
        [
            ("cacertfile", self.cacertfile.as_deref()),
            ("certfile", self.certfile.as_deref()),
            ("keyfile", self.keyfile.as_ref().map(Secret::reveal)),
        ]
        .into_iter()
        .filter_map(|(field, text)| text.filter(|text| is_pem(text)).map(|text| (field, text)))
        .collect()
    }
}

/// Fields that are stored and ignored, with the value shown when they are absent.
pub(super) fn ignored_defaults() -> [(&'static str, Option<Value>); 9] {
    [
        ("ciphers", Some(json!([]))),
        ("secure_renegotiate", Some(json!(true))),
        ("reuse_sessions", Some(json!(false))),
        ("log_level", Some(json!("notice"))),
        ("hibernate_after", Some(json!("5s"))),
        ("middlebox_comp_mode", Some(json!(true))),
        ("partial_chain", None),
        ("verify_peer_ext_key_usage", None),
        ("managed_certs", None),
    ]
}

pub(super) fn read_ssl(fields: &mut Fields<'_, '_>) -> SslConfig {
    let defaults = SslConfig::default();
    let mut ignored = Map::new();
    for (name, default) in ignored_defaults() {
        // Keep only non-default values, so that writing back an API response changes nothing.
        if let Some(value) = fields.value(name).filter(|value| Some(*value) != default.as_ref()) {
            ignored.insert(name.to_owned(), value.clone());
        }
    }
    SslConfig {
        enable: fields.flag("enable").unwrap_or(defaults.enable),
        cacertfile: fields.text_not_empty("cacertfile"),
        certfile: fields.text_not_empty("certfile"),
        keyfile: fields.text_not_empty("keyfile").map(Secret::new),
        password: fields.text_not_empty("password").map(Secret::new),
        verify: fields.choice("verify").unwrap_or(defaults.verify),
        server_name_indication: match fields.text_not_empty("server_name_indication") {
            None => ServerName::FromServer,
            Some(name) if name == "disable" => ServerName::Disable,
            Some(name) => ServerName::Name(name),
        },
        depth: fields.int32("depth", 0..=255, "non_neg_integer()").unwrap_or(defaults.depth),
        versions: read_versions(fields).unwrap_or(defaults.versions),
        alpn: read_alpn(fields),
        ignored,
    }
}

fn read_alpn(fields: &mut Fields<'_, '_>) -> Vec<String> {
    let names = fields.texts("alpn").unwrap_or_default();
    if names.len() > 16 || names.iter().any(|name| !(1..=255).contains(&name.len())) {
        let advice = "Use up to 16 protocol names of 1 to 255 bytes, such as mqtt.";
        fields.fail("alpn", ValidationError::advised("invalid_alpn", advice));
    }
    names
}

fn read_versions(fields: &mut Fields<'_, '_>) -> Option<Vec<TlsVersion>> {
    let texts = match fields.value("versions")? {
        // The rest of an endless list stays one word, which is no version.
        Value::String(list) => list.splitn(100, ',').map(|text| text.trim().to_owned()).collect(),
        _ => fields.texts("versions")?,
    };
    let versions = texts.iter().map(|text| serde_json::from_value(json!(text)).ok());
    match versions.collect::<Option<Vec<_>>>() {
        Some(versions) if !versions.is_empty() => Some(versions),
        _ => {
            fields.fail("versions", ValidationError::reason("not_a_enum_symbol"));
            None
        }
    }
}
