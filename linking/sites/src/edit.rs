//! Applies a hub's edit at a site, within the link's ceiling and the limits that the site's operator has
//! set. A direction beyond the ceiling is pending until the operator approves it (decision 87).
//!
//! *Invariant*: whatever the hub sends, the link gets no filter beyond its ceiling and its present filters.

use serde::{Deserialize, Serialize};
use serde_json::json;
use spanmq_link_protocol::config::{LinkConfig, SiteDirection, SiteTopics, TopicList};
use spanmq_link_protocol::control::HubEdit;
use spanmq_link_protocol::hub::Unapproved;
use spanmq_state::command::ClusterCommand;
use spanmq_state::{Command, Revision, State, Subject};
use spanmq_topic::intersect;

use crate::Identity;
use crate::filters::{covers, is_same, is_within, joined, overlaps, without_redundant};
use crate::stored::{patched, stored_link};
use crate::terms::FILTERS_MAX;

/// The key of the replicated setting with a site's own limits. They outlast the edits that hide them.
fn limits_key(link: &LinkConfig) -> String {
    format!("links.limits/{}/{}", link.name, link.clientid)
}

fn pending_key(link: &LinkConfig) -> String {
    format!("links.pending/{}/{}", link.name, link.clientid)
}

fn setting<'a>(state: &'a State, key: &str) -> Option<&'a str> {
    state.cluster().setting(key).map(|it| &*it.value)
}

pub(crate) fn put((key, value): (String, Option<String>)) -> Command {
    Command::Cluster(ClusterCommand::PutSetting { key: key.into(), value: value.map(Into::into) })
}

fn topics_of(link: &LinkConfig) -> SiteTopics {
    let texts = |list: &TopicList| list.iter().map(|it| it.as_str().to_owned()).collect();
    SiteTopics {
        to_site: texts(&link.topics),
        from_site: link.send().map(texts).unwrap_or_default(),
    }
}

/// The settings with which a link that has just been made from a token forgets the hub's earlier edits.
pub(crate) fn first_settings(link: &LinkConfig) -> [(String, Option<String>); 3] {
    let topics = topics_of(link);
    let limit = |direction| Limit { followed: Some(topics[direction].clone()), ..Limit::default() };
    let limits = json!(SiteDirection::ALL.map(limit)).to_string();
    [(HubEdit::key(link), None), (pending_key(link), None), (limits_key(link), Some(limits))]
}

/// The local filters of all topics that a site's link may carry. `None` if it has no ceiling.
pub fn ceiling_here(link: &LinkConfig) -> Option<Vec<String>> {
    let (ceiling, own) = (link.mqtt.as_ref()?.ceiling.as_ref()?, topics_of(link));
    let all = SiteDirection::ALL.into_iter().flat_map(|it| joined(&ceiling[it], &own[it]));
    Some(all.map(|filter| format!("{}{filter}", link.prefixes.local)).collect())
}

/// How the site's operator has narrowed one direction.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Limit {
    /// The hub's filters that the operator has narrowed or removed.
    narrowed: Vec<String>,
    /// The filters that the operator has kept or set instead.
    kept: Vec<String>,
    /// The hub's filters that the link has last followed. After a restore, only the hub knows them.
    #[serde(default)]
    followed: Option<Vec<String>>,
}

impl Limit {
    /// The link's filters once the hub's are `new`, while the link has `own`.
    fn follow(&mut self, own: Vec<String>, new: &[String]) -> Vec<String> {
        let Some(former) = self.followed.replace(new.to_vec()) else { return self.apply(new) };
        if is_same(&former, new) {
            return own;
        }
        if !is_same(&self.apply(&former), &own) {
            let narrowed = self.narrowed.iter().chain(&former).filter(|it| !covers(&own, it));
            self.narrowed = without_redundant(narrowed.cloned());
            let hidden = self.kept.iter().filter(|it| !overlaps(&former, it));
            self.kept = without_redundant(hidden.cloned().chain(own));
        }
        self.apply(new)
    }

    fn apply(&self, filters: &[String]) -> Vec<String> {
        let limited = |filter: &String| match overlaps(&self.narrowed, filter) {
            true => Vec::from_iter(self.kept.iter().filter_map(|it| intersect(filter, it))),
            false => vec![filter.clone()],
        };
        without_redundant(filters.iter().flat_map(limited))
    }
}

/// A hub's edit that waits for the approval of the site's operator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingEdit {
    edit: HubEdit,
    /// The filters that the hub asks for. A direction that needs no approval has none.
    pub asked: SiteTopics,
}

impl PendingEdit {
    /// The pending edit of a site's link.
    pub fn of(state: &State, link: &LinkConfig) -> Option<Self> {
        link.mqtt.as_ref().filter(|mqtt| mqtt.follow_hub && mqtt.ceiling.is_some())?;
        serde_json::from_str(setting(state, &pending_key(link))?).ok()
    }

    fn directions(&self) -> impl Iterator<Item = SiteDirection> {
        SiteDirection::ALL.into_iter().filter(|it| !self.asked[*it].is_empty())
    }

    /// What the site reports to its hub.
    pub fn report(&self) -> Unapproved {
        Unapproved { edited_ms: self.edit.edited_ms, directions: self.directions().collect() }
    }

    /// The filters of each pending direction, for a message.
    pub fn describe(&self) -> String {
        let one = |it: SiteDirection| format!("{}: {}", it.name(), self.asked[it].join(" "));
        Vec::from_iter(self.directions().map(one)).join("; ")
    }
}

/// What a site stores for an edit. Propose the settings and the link together.
#[derive(Debug)]
pub struct Followed {
    pub link: LinkConfig,
    pub settings: Vec<Command>,
    pub pending: Option<PendingEdit>,
    /// The revision of the link that was read. Store the result only for that one.
    pub revision: Revision,
}

/// The site's link `name` after an edit. `None` if the link does not follow its hub, the edit is not the
/// next one, or it changes nothing. The hub repeats a pending edit.
///
/// # Errors
/// The reason why the link cannot have those topics.
pub fn follow_edit(state: &State, name: &str, edit: &HubEdit) -> Result<Option<Followed>, String> {
    let Some((own, link, _)) = stored_link(state, name) else { return Ok(None) };
    let applied_ms = setting(state, &HubEdit::key(&link)).and_then(|it| it.parse().ok());
    if link.mqtt.as_ref().is_none_or(|mqtt| !mqtt.follow_hub)
        || edit.former.as_ref().is_some_and(|it| it.edited_ms != applied_ms)
    {
        return Ok(None);
    }
    let followed = follow(state, &own, &link, edit)?;
    Ok(Some(followed).filter(|it| it.link != link || !it.settings.is_empty()))
}

/// Why an approval changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotApproved {
    #[error("no edit of the hub is pending")]
    NothingPending,
    #[error(
        "the hub now asks for other filters ({0}); give exactly those of each direction that you approve"
    )]
    OtherFilters(String),
    #[error("the link cannot have those topics: {0}")]
    Link(String),
}

/// The site's link `name` once its operator has approved the pending directions that `approved` has
/// filters for. They become a part of the ceiling.
///
/// # Errors
/// [`NotApproved`].
pub fn approve_edit(
    state: &State,
    name: &str,
    approved: &SiteTopics,
) -> Result<Followed, NotApproved> {
    let (own, mut link, _) = stored_link(state, name).ok_or(NotApproved::NothingPending)?;
    let pending = PendingEdit::of(state, &link).ok_or(NotApproved::NothingPending)?;
    let is_asked = |direction: SiteDirection| {
        let (named, asked) = (&approved[direction], &pending.asked[direction]);
        named.is_empty()
            || (named.len() == asked.len() && asked.iter().all(|it| named.contains(it)))
    };
    if approved.is_empty() || !SiteDirection::ALL.into_iter().all(is_asked) {
        return Err(NotApproved::OtherFilters(pending.describe()));
    }
    if let Some(ceiling) = link.mqtt.as_mut().and_then(|mqtt| mqtt.ceiling.as_mut()) {
        *ceiling = SiteTopics::from_fn(|it| joined(&ceiling[it], &approved[it]));
    }
    follow(state, &own, &link, &pending.edit).map_err(NotApproved::Link)
}

fn follow(
    state: &State,
    own: &Identity,
    link: &LinkConfig,
    edit: &HubEdit,
) -> Result<Followed, String> {
    let hubs = SiteTopics { to_site: edit.to_site.clone(), from_site: edit.from_site.clone() };
    let lists = [&hubs].into_iter().chain(&edit.in_force);
    if lists.flat_map(|it| [&it.to_site, &it.from_site]).any(|it| it.len() > FILTERS_MAX) {
        return Err(format!("a direction has more than {FILTERS_MAX} filters"));
    }
    let stored = setting(state, &limits_key(link)).and_then(|it| serde_json::from_str(it).ok());
    let mut limits: [Limit; 2] = stored.unwrap_or_default();
    let ceiling = link.mqtt.as_ref().and_then(|mqtt| mqtt.ceiling.as_ref());
    let (mut topics, mut asked) = (topics_of(link), SiteTopics::default());
    for (direction, limit) in SiteDirection::ALL.into_iter().zip(&mut limits) {
        let valid = |all: &SiteTopics| without_redundant(all[direction].iter().cloned());
        let former = || Some(edit.former.as_ref()?.topics()[direction].clone());
        limit.followed = limit.followed.take().or_else(former);
        let allowed = ceiling.map(|it| joined(&it[direction], &topics[direction]));
        let is_allowed = |new: &Vec<String>| {
            allowed.as_ref().is_none_or(|it| is_within(new, it))
                || limit.followed.as_ref().is_some_and(|it| is_same(it, new))
        };
        let mut new = Some(valid(&hubs));
        if let Some(beyond) = new.take_if(|it| !is_allowed(it)) {
            asked[direction] = beyond;
            // The site may have missed an earlier edit, whose filters the hub keeps in force.
            new = edit.in_force.as_ref().map(valid).filter(is_allowed);
        }
        if let Some(new) = new {
            topics[direction] = limit.follow(topics[direction].clone(), &new);
        }
    }
    let link = patched(link, &json!({ "topics": topics.to_site, "send": topics.from_site }), own)?;
    let pending = (!asked.is_empty()).then(|| PendingEdit { edit: edit.clone(), asked });
    // A pending edit does not count as applied, so that a hub of any version shows it.
    let applied =
        pending.is_none().then(|| (HubEdit::key(&link), Some(edit.edited_ms.to_string())));
    let settings = [
        (limits_key(&link), Some(json!(limits).to_string())),
        (pending_key(&link), pending.as_ref().map(|it| json!(it).to_string())),
    ];
    let settings = Vec::from_iter(settings.into_iter().chain(applied));
    // All or none, so that the later of two concurrent proposals leaves a consistent state.
    let is_stored = settings.iter().all(|(key, value)| setting(state, key) == value.as_deref());
    let settings = settings.into_iter().filter(|_| !is_stored).map(put).collect();
    let revision = state.revision_of(&Subject::Link(link.name.as_str().into()));
    Ok(Followed { link, settings, pending, revision })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    /// The link's filters after each edit. The first of `hub` is the invitation.
    fn after(own: &str, hub: &[&str]) -> Vec<String> {
        let mut limit = Limit { followed: Some(words(hub[0])), ..Limit::default() };
        let mut own = words(own);
        let follow = |new: &&str| {
            own = limit.follow(own.clone(), &words(new));
            own.join(" ")
        };
        hub[1..].iter().map(follow).collect()
    }

    #[test]
    fn site_without_a_limit_takes_the_hubs_filters() {
        assert_eq!(after("a/#", &["a/#", "a/1 b", "#"]), ["a/1 b", "#"]);
    }

    #[test]
    fn narrowed_or_removed_filter_stays_so_through_any_edits() {
        let hub = ["a/#", "a/#", "a/# b", "#", "b", "a/# c"];
        assert_eq!(
            after("a/open/#", &hub),
            ["a/open/#", "a/open/# b", "a/open/#", "b", "a/open/# c"]
        );
        assert_eq!(after("a", &["a b", "a b c"]), ["a c"]);
    }

    #[test]
    fn operator_lifts_a_limit_by_setting_the_hubs_filter_again() {
        let followed = Some(words("a/#"));
        let mut limit = Limit { narrowed: words("a/#"), kept: words("a/1"), followed };
        assert_eq!(limit.follow(words("a/#"), &words("#")), ["#"]);
    }
}
