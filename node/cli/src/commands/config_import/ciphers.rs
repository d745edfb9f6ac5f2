//! Reports the cipher suites of an imported configuration that listeners do not offer.

use serde_json::Value;

use super::draft::{Draft, Level};

/// Whether the OpenSSL or IANA name is that of a suite that listeners offer.
fn is_offered(name: &str) -> bool {
    // These words differ between the two names of a suite, and distinguish none of ours. Without a key
    // exchange, only the prefix tells a suite of TLS 1.3 from one with RSA.
    let plain = |name: &str| {
        let is_tls13 = name.starts_with("TLS_AES") || name.starts_with("TLS_CHACHA");
        let words = ["TLS", "WITH", "SHA256", "SHA384", "_", "-"];
        (is_tls13, words.iter().fold(name.to_owned(), |name, word| name.replace(word, "")))
    };
    let ours = rustls::crypto::ring::ALL_CIPHER_SUITES.iter().filter_map(|it| it.suite().as_str());
    ours.map(|it| plain(&it.replace("TLS13", "TLS")))
        .any(|it| it == plain(&name.to_ascii_uppercase()))
}

impl Draft {
    /// Notes the suites in `list` that a client cannot use. `key` is the setting that names them.
    pub(super) fn note_ciphers(&mut self, key: &str, list: &str) {
        let names = list.split([':', ',', ' ', '"', '[', ']', '\n']);
        // Other signs begin OpenSSL's exclusions and commands.
        let names = names.filter(|it| it.starts_with(|first: char| first.is_ascii_alphanumeric()));
        let is_plain =
            |it: &&str| it.chars().all(|c| c.is_ascii_alphanumeric() || "_-+".contains(c));
        let lacking = Vec::from_iter(names.filter(is_plain).filter(|it| !is_offered(it)));
        if !lacking.is_empty() {
            let advice = format!(
                "these cipher suites are not offered, or only in part: {}. Clients without another \
                 cannot connect; see docs/security.md#cipher-suites",
                lacking.join(", ")
            );
            self.note(Level::Action, key, &advice);
        }
    }

    /// Does so for the listeners of the draft.
    pub(super) fn note_listener_ciphers(&mut self) {
        let fields = |of: &Value| of.as_object().cloned().unwrap_or_default();
        for (kind, listeners) in fields(&self.config["listeners"]) {
            for (name, listener) in fields(&listeners) {
                if let Some(list) =
                    listener["ssl_options"].get("ciphers").filter(|it| !it.is_null())
                {
                    let key = format!("listeners.{kind}.{name}.ssl_options.ciphers");
                    self.note_ciphers(&key, &list.to_string());
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_suites_with_forward_secrecy_and_authenticated_encryption_are_offered() {
        let offered = "TLS_AES_128_GCM_SHA256 ECDHE-RSA-CHACHA20-POLY1305 ECDHE-ECDSA-AES256-GCM-SHA384 \
                       TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256";
        assert!(offered.split(' ').all(is_offered));
        let lacking = "AES128-GCM-SHA256 ECDHE-ECDSA-AES128-SHA256 TLS_AES_128_CCM_SHA256 HIGH";
        assert!(!lacking.split(' ').any(is_offered));
    }
}
