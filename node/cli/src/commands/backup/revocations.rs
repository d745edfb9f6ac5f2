//! The items of a backup that would undo a revocation. The cluster finds those among the records, and
//! this module those among the links.

use std::collections::HashMap;

use serde_json::{Value, json};
use spanmq_sites::{Invitee, Password};

use super::file::VERSION;
use crate::api::client::Client;
use crate::terminal::failure::Failure;
use crate::terminal::out;
use crate::terminal::table::{cell, items};

pub(super) const IMPORT: &str = "/backup/import";

/// An action of a restore, and the label of its item.
pub(super) type Step = (&'static str, String);

pub(super) fn link_label(link: &Value) -> String {
    format!("link {}", cell(&link["name"]))
}

pub(super) fn record_label(record: &Value) -> String {
    format!("{} {}", cell(&record["kind"]), cell(&record["name"]))
}

pub(super) struct Revocations {
    are_undone: bool,
    /// The reason of each revocation, by the label of its item.
    reasons: HashMap<String, String>,
    /// The labels of the links that keep a renewed login.
    logins: Vec<String>,
}

impl Revocations {
    pub(super) fn new(are_undone: bool) -> Self {
        Self { are_undone, reasons: HashMap::new(), logins: Vec::new() }
    }

    /// The backup with the present login and trust of each link that has followed a rotation since. Its
    /// remote no longer accepts the earlier ones, so going back would only break the link.
    pub(super) fn with_renewed_logins(&mut self, mut document: Value, present: &Value) -> Value {
        fn password(link: &Value) -> Option<Password<'_>> {
            Password::parse(link["password"].as_str()?.as_bytes())
        }
        let mut files = items(&document["certificates"]).to_vec();
        for link in document["links"].as_array_mut().into_iter().flatten() {
            let is_renewal = |live: &&Value| {
                let both = password(live).zip(password(link));
                live["name"] == link["name"]
                    && both.is_some_and(|(live, saved)| live.is_renewal_of(&saved))
            };
            let Some(live) = items(&present["links"]).iter().find(is_renewal) else { continue };
            link["password"] = live["password"].clone();
            if live["ssl"]["cacertfile"].is_string() {
                link["ssl"]["cacertfile"] = live["ssl"]["cacertfile"].clone();
                files.retain(|it| it["link"] != live["name"] || it["field"] != "cacertfile");
            }
            self.logins.push(link_label(link));
        }
        document["certificates"] = files.into();
        document
    }

    /// Asks the cluster which of these records would undo a revocation.
    pub(super) fn look_up(&mut self, client: &Client, records: &[&Value]) -> Result<(), Failure> {
        self.post(client, &json!({ "version": VERSION, "records": records, "dry_run": true }))
    }

    /// Restores records, and notes the revocations since [`Self::look_up`].
    pub(super) fn import(&mut self, client: &Client, records: &[&Value]) -> Result<(), Failure> {
        let undo = self.are_undone;
        let body = json!({ "version": VERSION, "records": records, "undo_revocations": undo });
        self.post(client, &body)
    }

    fn post(&mut self, client: &Client, body: &Value) -> Result<(), Failure> {
        for found in items(&client.post(IMPORT, body)?["revocations"]) {
            self.reasons.insert(record_label(found), cell(&found["reason"]));
        }
        Ok(())
    }

    /// Removes the link of each invited cluster that stays revoked, because its deletion was the
    /// revocation. The cluster itself skips records.
    pub(super) fn remove_kept(&mut self, document: &mut Value) {
        let Some(links) = document["links"].as_array_mut() else { return };
        links.retain(|link| {
            let name = format!("{}{}", Invitee::Cluster.record_prefix(), cell(&link["name"]));
            let invitation = record_label(&json!({ "kind": "user", "name": name }));
            let reason = self.reasons.get(&invitation).filter(|it| *it == "deleted");
            let Some(reason) = reason.cloned() else { return true };
            self.reasons.insert(link_label(link), reason);
            self.are_undone
        });
    }

    /// The action of a step with the revocations, and the reason if its item has one.
    pub(super) fn action(&self, (action, label): &Step) -> (&'static str, Option<&str>) {
        match self.reasons.get(label) {
            Some(reason) => (if self.are_undone { "undo" } else { "keep" }, Some(reason)),
            None => (action, None),
        }
    }

    /// Sums up what stays revoked, because the list of all items can be long.
    pub(super) fn warn(&self) {
        for label in &self.logins {
            out::notice(format!("{label} keeps the login of its last rotation"));
        }
        if let (count @ 1.., false) = (self.reasons.len(), self.are_undone) {
            let text = format!(
                "items that stay as they are, because the backup would undo a revocation: {count}; they \
                 are listed as `keep`, and --undo-revocations restores them too"
            );
            out::warning(None, text);
        }
    }
}
