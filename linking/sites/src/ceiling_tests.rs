//! A hub's record and a site's state, which exchange edits and reports.

use serde_json::{Value, json};
use spanmq_link_protocol::config::{LinkConfig, Reveal, SiteDirection, SiteTopics};
use spanmq_link_protocol::control::{FormerTopics, HubEdit};
use spanmq_state::command::{ClusterCommand, LinkCommand, LinkSpec};
use spanmq_state::{Batch, Changes, Command, SecretText};

use super::*;
use crate::filters::is_within;

/// Reads `TO_SITE | FROM_SITE`.
fn topics(text: &str) -> SiteTopics {
    let words = |text: &str| text.split_whitespace().map(str::to_owned).collect();
    let (to_site, from_site) = text.split_once('|').unwrap();
    SiteTopics { to_site: words(to_site), from_site: words(from_site) }
}

struct Pair {
    hub: Site,
    site: State,
}

impl Pair {
    fn new(invited: &str, ceiling: &str) -> Self {
        let (SiteTopics { to_site, from_site }, ceiling) = (topics(invited), topics(ceiling));
        let terms =
            Terms { server: "hub:1".into(), to_site, from_site, ceiling, ..Terms::default() };
        let hub = Identity { name: "hub".into(), id: 1 };
        let invitation = Invitation::issue(&hub, "a", terms, 1, [0; 24]).unwrap();
        let mut pair = Self { hub: Site::new(&invitation, 9, None), site: State::default() };
        let found = ClusterCommand::Found { cluster_id: 2, name: "plant".into() };
        pair.apply(vec![Command::Cluster(found)]);
        let accepted = invitation.accept(&pair.site, None).unwrap();
        pair.store(&accepted.link, accepted.settings());
        pair
    }

    fn apply(&mut self, commands: Vec<Command>) {
        self.site.apply(self.site.applied() + 1, &Batch::new(commands), &mut Changes::default());
    }

    fn store(&mut self, link: &LinkConfig, mut commands: Vec<Command>) {
        let spec = LinkSpec {
            name: link.name.as_str().into(),
            server: link.server.as_text().into(),
            clientid: link.clientid.as_str().into(),
            enable: true,
            config: SecretText::new(link.to_json(Reveal::Stored).to_string()),
            counter: 0,
        };
        commands.push(Command::Link(LinkCommand::ReplaceAll { links: vec![spec], expected: None }));
        self.apply(commands);
    }

    fn link(&self) -> LinkConfig {
        stored::stored_link(&self.site, "hub").unwrap().1
    }

    fn patch(&mut self, patch: &Value) {
        let link = stored::patched(&self.link(), patch, &Identity::of(&self.site).unwrap());
        self.store(&link.unwrap(), Vec::new());
    }

    fn used(&self) -> SiteTopics {
        let link = self.link().to_json(Reveal::Stored);
        let topics = json!({ "to_site": link["topics"], "from_site": link["send"] });
        serde_json::from_value(topics).unwrap()
    }

    fn pending(&self) -> Option<PendingEdit> {
        PendingEdit::of(&self.site, &self.link())
    }

    fn edit(&mut self, text: &str) {
        let SiteTopics { to_site, from_site } = topics(text);
        let terms = Terms { to_site, from_site, ..self.hub.terms.clone() };
        self.hub = self.hub.clone().edited(terms, 5).unwrap();
    }

    fn applied_ms(&self) -> Option<u64> {
        self.site.cluster().setting(&HubEdit::key(&self.link()))?.value.parse().ok()
    }

    /// Returns whether the site has stored anything.
    fn receive(&mut self, edit: &HubEdit) -> bool {
        let followed = follow_edit(&self.site, "hub", edit).unwrap();
        followed.map(|it| self.store(&it.link, it.settings)).is_some()
    }

    /// Exchanges reports and edits. The second edit must change nothing.
    fn connect(&mut self) {
        for round in 0..2 {
            let (applied_ms, unapproved) =
                (self.applied_ms(), self.pending().map(|it| it.report()));
            let told = self.hub.with_ceiling(self.link().mqtt.unwrap().ceiling);
            let hub = told.unwrap_or(self.hub.clone());
            self.hub = hub.settled(applied_ms, unapproved.as_ref(), 7).unwrap_or(hub);
            let edit = self.hub.edit_for(applied_ms, unapproved.is_some());
            assert!(!edit.is_some_and(|it| self.receive(&it)) || round == 0);
        }
    }

    fn approve(&mut self, text: &str) -> Result<(), NotApproved> {
        let Followed { link, settings, .. } = approve_edit(&self.site, "hub", &topics(text))?;
        self.store(&link, settings);
        self.connect();
        Ok(())
    }

    #[track_caller]
    fn both_use(&self, text: &str, asked: &str) {
        assert_eq!((self.used(), self.hub.in_force()), (topics(text), topics(text)));
        assert_eq!(self.pending().map(|it| it.asked).unwrap_or_default(), topics(asked));
    }
}

#[test]
fn each_direction_beyond_the_ceiling_waits_for_its_own_approval() {
    let mut pair = Pair::new("a/# | b/#", "|");
    pair.edit("c | d");
    pair.connect();
    pair.both_use("a/# | b/#", "c | d");
    assert_eq!(pair.hub.admitted().topics(), topics("a/# c | b/# d"));
    assert_eq!(pair.hub.awaiting_approval(None), SiteDirection::ALL);
    pair.approve("| d").unwrap();
    pair.both_use("a/# | d", "c |");
    assert_eq!((pair.hub.admitted().from_site, pair.hub.withdrawn_ms), (vec!["d".into()], Some(7)));
    pair.approve("c |").unwrap();
    pair.both_use("c | d", "|");
    assert_eq!(pair.hub.ceiling, Some(topics("a/# c | b/# d")));
    assert_eq!(pair.approve("c |"), Err(NotApproved::NothingPending));
}

#[test]
fn approval_of_other_filters_than_the_pending_ones_changes_nothing() {
    let mut pair = Pair::new("| a", "|");
    for edit in ["| a b", "| a c"] {
        pair.edit(edit);
        pair.connect();
    }
    for named in ["| a b", "| c", "| #", "| a c d", "x | a c", "|"] {
        assert!(matches!(pair.approve(named), Err(NotApproved::OtherFilters(_))), "{named}");
    }
    pair.both_use("| a", "| a c");
}

#[test]
fn site_that_missed_an_allowed_edit_uses_it_while_the_next_is_pending() {
    let mut pair = Pair::new("| a", "| b");
    ["| b", "| #"].into_iter().for_each(|it| pair.edit(it));
    pair.connect();
    pair.both_use("| b", "| #");
}

#[test]
fn edit_that_is_taken_back_or_lost_in_a_restore_is_no_longer_pending() {
    let mut pair = Pair::new("| a", "|");
    let backup = pair.hub.clone();
    pair.edit("| #");
    pair.connect();
    pair.hub = backup;
    pair.connect();
    pair.both_use("| a", "|");
    for (edit, asked) in [("| #", "| #"), ("| a", "|")] {
        pair.edit(edit);
        pair.connect();
        pair.both_use("| a", asked);
    }
}

#[test]
fn site_cannot_keep_a_withdrawn_topic_by_reporting_a_low_ceiling() {
    let mut pair = Pair::new("a/# | b c", "|");
    pair.hub = pair.hub.with_ceiling(Some(SiteTopics::default())).unwrap();
    pair.edit("a/1 | b");
    assert_eq!(pair.hub.admitted().topics(), topics("a/1 | b"));
}

#[test]
fn link_without_a_ceiling_follows_any_edit() {
    let mut pair = Pair::new("| a", "|");
    // No update removes a ceiling, so store the link as 0.5.0 did.
    let mut link = pair.link();
    link.mqtt.as_mut().unwrap().ceiling = None;
    pair.store(&link, Vec::new());
    pair.edit("# | b");
    pair.connect();
    pair.both_use("# | b", "|");
    assert_eq!(pair.hub.ceiling, None);
}

#[test]
fn repeated_pending_edit_does_not_count_as_a_limit_of_the_operator() {
    let mut pair = Pair::new("a/# | b", "|");
    for edit in ["a/1 | #", "a/# | #"] {
        pair.edit(edit);
        pair.connect();
    }
    pair.both_use("a/# | b", "| #");
}

#[test]
fn no_sequence_of_two_edits_takes_a_site_beyond_its_ceiling_or_its_own_limit() {
    let lists =
        ["|", "a/# | a/#", "a/1 b | a/1 b", "# | #", "+/1 | +/1", "$SYS/# | a/#/x"].map(topics);
    let optional = || lists.iter().cloned().map(Some).chain([None]);
    let mut edits = Vec::new();
    for (new, former) in lists.iter().flat_map(|new| optional().map(move |it| (new, it))) {
        let SiteTopics { to_site, from_site } = new.clone();
        let former = former.map(|SiteTopics { to_site, from_site }| FormerTopics {
            edited_ms: None,
            to_site,
            from_site,
        });
        edits.push(HubEdit {
            edited_ms: 3,
            to_site,
            from_site,
            former,
            in_force: Some(topics("# | #")),
        });
    }
    let mut start = Pair::new("a/# | a/#", "b |");
    start.patch(&json!({ "send": ["a/1"] }));
    for (first, second) in
        edits.iter().flat_map(|it| edits.iter().step_by(5).map(move |next| (it, next)))
    {
        let mut pair = Pair { hub: start.hub.clone(), site: start.site.clone() };
        for mut edit in [first.clone(), second.clone()] {
            edit.former.iter_mut().for_each(|it| it.edited_ms = pair.applied_ms());
            pair.receive(&edit);
            let (used, allowed) = (pair.used(), topics("a/# b | a/1"));
            assert!(
                SiteDirection::ALL.iter().all(|it| is_within(&used[*it], &allowed[*it])),
                "{first:?} {second:?}"
            );
        }
    }
}
