//! The archive of `emqx ctl data export` (5.1 and later). It is read into memory, never unpacked.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::path::Path;

use anyhow::{Context as _, anyhow, bail, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};

use super::draft::{Draft, Level};
use super::mnesia::{self, Term};
use super::rule_sets::RuleSets;

const BYTES_MAX: u64 = 1 << 30;
const META: &str = "META.hocon";
const USERS: &str = "emqx_authn_mnesia";
const RULES: &str = "emqx_acl";
const BANS: [&str; 2] = ["emqx_banned", "emqx_banned_rules"];

/// The archive's files, keyed by their path below its top directory.
pub(super) struct Export(BTreeMap<String, Vec<u8>>);

impl Export {
    pub(super) fn read(path: &Path) -> anyhow::Result<Self> {
        let read = || {
            let mut archive =
                tar::Archive::new(flate2::read::GzDecoder::new(std::fs::File::open(path)?));
            let (mut files, mut total) = (BTreeMap::new(), 0_u64);
            for entry in archive.entries()? {
                let mut entry = entry?;
                total = total.saturating_add(entry.size()).saturating_add(512);
                ensure!(
                    total <= BYTES_MAX,
                    "it holds more than 1 GiB; export without retained messages"
                );
                let path = entry.path()?.to_string_lossy().into_owned();
                if let Some((_, name)) = path.trim_start_matches("./").split_once('/')
                    && entry.header().entry_type().is_file()
                {
                    entry.read_to_end(files.entry(name.to_owned()).or_default())?;
                }
            }
            ensure!(files.contains_key("cluster.hocon"), "it has no cluster.hocon");
            Ok(Self(files))
        };
        read().with_context(|| {
            format!("cannot read {} as a .tar.gz of `emqx ctl data export`", path.display())
        })
    }

    /// The contents of the exported file that had this path in EMQX's data directory.
    pub(super) fn file(&self, path: &str) -> Option<Vec<u8>> {
        self.0
            .iter()
            .find(|(name, _)| Path::new(path).ends_with(name))
            .map(|(_, bytes)| bytes.clone())
    }

    /// Whether the exporting node ran with the hardened security profile.
    pub(super) fn is_hardened(&self) -> anyhow::Result<bool> {
        let Some(bytes) = self.0.get(META) else { return Ok(false) };
        let text = spanmq_text::decode(bytes)?;
        let meta = spanmq_config::document(Path::new(META), &[], |_| Ok(text.clone()))
            .map_err(|error| anyhow!("{error}"))?;
        match &meta["security_profile"] {
            profile if profile.is_null() || profile == "legacy" => Ok(false),
            profile if profile == "hardened" => Ok(true),
            _ => bail!("{META} of the export names an unknown security profile"),
        }
    }

    fn rows(&self, table: &str) -> anyhow::Result<Vec<Vec<Term>>> {
        let bytes = self.0.get(&format!("mnesia/{table}"));
        let bytes = bytes
            .with_context(|| format!("the export lacks the table {table}; export all tables"))?;
        mnesia::rows(bytes, table).with_context(|| {
            format!("the table {table} of the export is damaged or of an unknown format")
        })
    }

    /// Converts the exported users to a JSON user file.
    pub(super) fn users(&self, draft: &mut Draft, algorithm: &Value) -> anyhow::Result<Value> {
        let mut users = Vec::new();
        for (number, row) in (1..).zip(self.rows(USERS)?) {
            let unknown = || format!("user {number} of the export has an unknown format");
            let [Term::Tuple(key), Term::Binary(hash), Term::Binary(salt), superuser] = &row[..]
            else {
                bail!(unknown())
            };
            let [group, name] = &key[..] else { bail!(unknown()) };
            if group.text() != Some("mqtt:global") {
                draft.note(Level::Action, group, "the users of a gateway or a single listener are not imported; add those you need with `spanmq users add NAME`");
                continue;
            }
            // The `plain` algorithm stores the password joined with its salt, so strip the salt.
            let hash = match (algorithm["name"].as_str(), algorithm["salt_position"].as_str()) {
                (Some("plain"), Some("suffix")) => hash.strip_suffix(&**salt),
                (Some("plain"), Some("prefix") | None) => hash.strip_prefix(&**salt),
                _ => Some(&**hash),
            };
            users.push(json!({
                "user_id": name.text().with_context(unknown)?,
                "password_hash": hash.and_then(|hash| str::from_utf8(hash).ok()).with_context(unknown)?,
                "salt_base64": BASE64_STANDARD.encode(salt),
                "is_superuser": superuser.text() == Some("true"),
            }));
        }
        Ok(users.into())
    }

    /// Converts the exported access rules.
    pub(super) fn rules(&self) -> anyhow::Result<RuleSets> {
        let mut sets = RuleSets::default();
        for (number, row) in (1..).zip(self.rows(RULES)?) {
            let unknown = || format!("rule set {number} of the export has an unknown format");
            sets.push_row(&row).with_context(unknown)?;
        }
        Ok(sets)
    }

    /// Sets `banned.bootstrap_file`, if there are bans.
    pub(super) fn bans(&self, draft: &mut Draft) -> anyhow::Result<()> {
        let mut bans = Vec::new();
        for table in
            BANS.into_iter().filter(|table| self.0.contains_key(&format!("mnesia/{table}")))
        {
            let rows = self
                .rows(table)
                .ok()
                .and_then(|rows| rows.iter().map(|row| ban(row)).collect::<Option<Vec<_>>>());
            match rows {
                Some(rows) => bans.extend(rows),
                None => draft.close_listeners(table, "its bans cannot be read; list them with `emqx ctl banned list`, and put them into banned.bootstrap_file"),
            }
        }
        draft.add_bans(&bans)
    }

    pub(super) fn note_other_tables(&self, draft: &mut Draft) {
        for table in self.0.keys().filter_map(|name| name.strip_prefix("mnesia/")) {
            let advice = match table {
                USERS | RULES => continue,
                _ if BANS.contains(&table) => continue,
                _ if self.rows(table).is_ok_and(|rows| rows.is_empty()) => continue,
                "emqx_admin" | "emqx_app" => {
                    "create dashboard users and API keys again (`spanmq keys add NAME`)"
                }
                _ if table.contains("retainer") => {
                    "copy retained messages over MQTT (docs/moving.md)"
                }
                _ => "this table of the export has no counterpart",
            };
            draft.note(Level::Action, table, advice);
        }
    }
}

/// Converts an exported ban to the columns of `banned.bootstrap_file`.
fn ban(row: &[Term]) -> Option<[String; 6]> {
    let [who, by, reason, at, until] = row else { return None };
    let [kind, value] = who.fields() else { return None };
    let who = match (kind.text()?, value.fields()) {
        ("peerhost", _) => value.address()?.to_string(),
        ("peerhost_net", [first, _, length]) => format!("{}/{length}", first.address()?),
        ("clientid_re" | "username_re", [_compiled, source]) => source.text()?.to_owned(),
        _ => value.text()?.to_owned(),
    };
    let text = |term: &Term| term.text().unwrap_or_default().to_owned();
    Some([text(kind), who, text(by), text(reason), at.to_string(), until.to_string()])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(kind: &str, who: Term) -> Option<String> {
        let (text, atom) = (|it: &str| Term::Binary(it.into()), |it: &str| Term::Atom(it.into()));
        let row = [
            Term::Tuple(vec![atom(kind), who]),
            text("ops"),
            text("loud"),
            Term::Int(5),
            atom("infinity"),
        ];
        ban(&row).map(|columns| columns.join(" "))
    }

    #[test]
    fn each_ban_kind_converts_and_malformed_bans_do_not() {
        let address = |last| Term::Tuple([10, 0, 0, last].map(Term::Int).into());
        let pattern = Term::Tuple(vec![Term::Binary(vec![0xff]), Term::Binary("^a".into())]);
        let network = Term::Tuple(vec![address(0), address(255), Term::Int(24)]);
        assert_eq!(
            row("clientid", Term::Binary("c".into())).unwrap(),
            "clientid c ops loud 5 infinity"
        );
        assert!(row("peerhost", address(7)).unwrap().starts_with("peerhost 10.0.0.7 "));
        assert!(row("peerhost_net", network).unwrap().starts_with("peerhost_net 10.0.0.0/24 "));
        assert!(row("username_re", pattern).unwrap().starts_with("username_re ^a "));
        assert_eq!(row("peerhost", address(256)), None);
    }
}
