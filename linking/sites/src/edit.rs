//! Applies a hub's edit at a site, within the limits that the site's operator has set.

use serde::{Deserialize, Serialize};
use serde_json::json;
use spanmq_link_protocol::config::{LinkConfig, Reveal};
use spanmq_link_protocol::control::HubEdit;
use spanmq_state::command::ClusterCommand;
use spanmq_state::{Command, State};
use spanmq_topic::{TopicFilter, intersect, is_subset, union};

use crate::accept::{limits_key, patched, stored_link};

/// How the site's operator has narrowed one direction.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Limit {
    /// The hub's filters that the operator has narrowed or removed.
    narrowed: Vec<String>,
    /// The filters that the operator has kept or set instead.
    kept: Vec<String>,
}

fn covers(filters: &[String], filter: &str) -> bool {
    filters.iter().any(|it| is_subset(filter, it))
}

fn overlaps(filters: &[String], filter: &str) -> bool {
    filters.iter().any(|it| intersect(filter, it).is_some())
}

fn is_same(one: &[String], other: &[String]) -> bool {
    one.iter().all(|it| covers(other, it)) && other.iter().all(|it| covers(one, it))
}

fn without_redundant(filters: impl Iterator<Item = String>) -> Vec<String> {
    let mut filters = Vec::from_iter(filters.filter_map(|it| TopicFilter::new(it).ok()));
    filters.sort();
    filters.dedup();
    let redundant = union(&filters).redundant;
    filters.iter().filter(|it| !redundant.contains(it)).map(|it| it.as_str().to_owned()).collect()
}

impl Limit {
    /// The link's filters after the hub has changed `former` to `new`, while the link has `own`.
    fn follow(&mut self, own: Vec<String>, former: &[String], new: &[String]) -> Vec<String> {
        if is_same(former, new) {
            return own;
        }
        if !is_same(&self.apply(former), &own) {
            let narrowed = self.narrowed.iter().chain(former).filter(|it| !covers(&own, it));
            self.narrowed = without_redundant(narrowed.cloned());
            let hidden = self.kept.iter().filter(|it| !overlaps(former, it));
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

/// The site's link `name` after an edit, and the settings to store with it. `None` if the link does not
/// follow its hub, or the edit is not the next one.
///
/// # Errors
/// The reason why the link cannot have those topics.
pub fn follow_edit(
    state: &State,
    name: &str,
    edit: &HubEdit,
) -> Result<Option<(LinkConfig, [Command; 2])>, String> {
    let Some((own, link, _)) = stored_link(state, name) else { return Ok(None) };
    let setting = |key: &str| state.cluster().setting(key).map(|it| &*it.value);
    let applied_ms = setting(&HubEdit::key(&link)).and_then(|it| it.parse().ok());
    if link.mqtt.as_ref().is_none_or(|mqtt| !mqtt.follow_hub)
        || edit.former.as_ref().is_some_and(|it| it.edited_ms != applied_ms)
    {
        return Ok(None);
    }
    let mut body = link.to_json(Reveal::Stored);
    let mut filters = |field: &str| serde_json::from_value(body[field].take()).unwrap_or_default();
    let stored = setting(&limits_key(&link)).and_then(|it| serde_json::from_str(it).ok());
    let [mut received, mut sent]: [Limit; 2] = stored.unwrap_or_default();
    let (topics, send) = match &edit.former {
        Some(former) => (
            received.follow(filters("topics"), &former.to_site, &edit.to_site),
            sent.follow(filters("send"), &former.from_site, &edit.from_site),
        ),
        None => (received.apply(&edit.to_site), sent.apply(&edit.from_site)),
    };
    let edited = patched(&link, &json!({ "topics": topics, "send": send }), &own)?;
    let put = |key: String, value: String| {
        Command::Cluster(ClusterCommand::PutSetting { key: key.into(), value: Some(value.into()) })
    };
    let settings = [
        put(HubEdit::key(&link), edit.edited_ms.to_string()),
        put(limits_key(&link), json!([received, sent]).to_string()),
    ];
    Ok(Some((edited, settings)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The link's filters after each edit. The first of `hub` is the invitation.
    fn after(own: &str, hub: &[&str]) -> Vec<String> {
        let words = |text: &str| Vec::from_iter(text.split_whitespace().map(str::to_owned));
        let (mut limit, mut own) = (Limit::default(), words(own));
        let follow = |pair: &[&str]| {
            own = limit.follow(own.clone(), &words(pair[0]), &words(pair[1]));
            own.join(" ")
        };
        hub.windows(2).map(follow).collect()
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
        let list = |text: &str| vec![text.to_owned()];
        let mut limit = Limit { narrowed: list("a/#"), kept: list("a/1") };
        assert_eq!(limit.follow(list("a/#"), &list("a/#"), &list("#")), ["#"]);
    }
}
