//! Checks that the node uses every configuration setting, so that none is parsed and then ignored.

use std::collections::HashSet;
use std::fs;
use std::path::Path;

use anyhow::bail;
use syn::visit::Visit;

const MODEL: &str = "node/config/src/model/";
/// The source folders that are searched for uses of each configuration setting.
const USERS: [&str; 2] = ["node/src/", "node/auth/src/"];
/// Keys that are exempt from the check. They group other settings, allow only one value, or are
/// used within the configuration crate, such as a name that is only validated or a switch that the
/// listener iterator reads.
const EXEMPT: [&str; 8] = [
    "algorithm",
    "insecure",
    "proxy_protocol_timeout",
    "self_signed",
    "tcp",
    "tcp_options",
    "ws",
    "wss",
];

/// Checks that the node's source reads every configuration setting.
///
/// # Errors
/// When the node never reads some settings. The error lists them.
pub(crate) fn check(root: &Path, files: &[String]) -> anyhow::Result<()> {
    let read = |name: &String| fs::read_to_string(root.join(name));
    let mut used = HashSet::new();
    for name in files.iter().filter(|name| USERS.iter().any(|folder| name.starts_with(folder))) {
        used.extend(accessed(&read(name)?)?);
    }
    let mut unused = Vec::new();
    for name in files.iter().filter(|name| name.starts_with(MODEL)) {
        for (key, field) in read(name)?.lines().filter_map(setting) {
            if !used.contains(&field) && !EXEMPT.contains(&&*key) {
                unused.push(format!("{name}: {key}"));
            }
        }
    }
    if !unused.is_empty() {
        bail!("settings that the node never reads:\n  {}", unused.join("\n  "));
    }
    Ok(())
}

/// The names of all fields that the code reads. An unrelated field of the same name can mask an
/// unused setting, but methods and words in strings cannot.
fn accessed(text: &str) -> anyhow::Result<HashSet<String>> {
    struct Fields(HashSet<String>);
    impl Visit<'_> for Fields {
        fn visit_expr_field(&mut self, field: &syn::ExprField) {
            if let syn::Member::Named(name) = &field.member {
                self.0.insert(name.to_string());
            }
            syn::visit::visit_expr_field(self, field);
        }

        fn visit_field_pat(&mut self, field: &syn::FieldPat) {
            if let syn::Member::Named(name) = &field.member {
                self.0.insert(name.to_string());
            }
            syn::visit::visit_field_pat(self, field);
        }
    }
    let mut fields = Fields(HashSet::new());
    fields.visit_file(&syn::parse_file(text)?);
    Ok(fields.0)
}

/// Parses the key and field name from a line of `settings!`, such as `"max_inflight" =>
/// max_inflight: u16 = 32`.
fn setting(line: &str) -> Option<(String, String)> {
    let (key, rest) = line.trim().strip_prefix('"')?.split_once("\" => ")?;
    let (field, _) = rest.split_once(": ")?;
    let plain = |text: &str| text.chars().all(|letter| letter.is_alphanumeric() || letter == '_');
    (plain(key) && plain(field)).then(|| (key.to_owned(), field.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checker_counts_field_accesses_as_uses_but_not_method_calls_or_strings() {
        let text = "fn f(c: C) { c.a.b(\"d\"); let C { e, .. } = c; }";
        let names = ["a", "e"].map(str::to_owned);
        assert_eq!(accessed(text).expect("the text is valid"), HashSet::from(names));
    }

    #[test]
    fn checker_parses_setting_declarations_but_not_enum_variants_or_comments() {
        let line = "        \"max_clientid_len\" => max_clientid_len_bytes: u32 = 65_535,";
        let found = Some(("max_clientid_len".to_owned(), "max_clientid_len_bytes".to_owned()));
        assert_eq!(setting(line), found);
        assert_eq!(setting("        Resume = \"resume\","), None);
        assert_eq!(setting("        /// \"a\" => b"), None);
    }
}
