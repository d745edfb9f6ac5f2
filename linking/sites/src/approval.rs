//! The hub's side of a site's ceiling (decision 87). The site enforces it; the hub only keeps a
//! direction's former filters in force until the site reports that it has the new ones.

use spanmq_link_protocol::config::{SiteDirection, SiteTopics};
use spanmq_link_protocol::control::HubEdit;
use spanmq_link_protocol::hub::Unapproved;

use crate::filters::{is_within, joined};
use crate::{Site, Terms};

/// The largest ceiling that a hub takes from a site's report.
const CEILING_BYTES_MAX: usize = 32 << 10;
const CEILING_FILTERS_MAX: usize = 1_000;

impl Site {
    /// The filters in force: those of the terms, but the former ones of a direction that awaits approval.
    pub fn in_force(&self) -> SiteTopics {
        self.held.clone().unwrap_or_else(|| self.terms.topics())
    }

    /// The terms by which the hub admits the site. They include the filters that await approval, because
    /// the site uses them before it reports the approval.
    pub fn admitted(&self) -> Terms {
        let (Some(held), new) = (&self.held, self.terms.topics()) else {
            return self.terms.clone();
        };
        let SiteTopics { to_site, from_site } =
            SiteTopics::from_fn(|it| joined(&held[it], &new[it]));
        Terms { to_site, from_site, ..self.terms.clone() }
    }

    /// The directions that await the approval of the site's operator, by this record or the site's report.
    pub fn awaiting_approval(&self, reported: Option<&Unapproved>) -> Vec<SiteDirection> {
        let (in_force, topics) = (self.in_force(), self.terms.topics());
        let reported = reported.filter(|it| Some(it.edited_ms) == self.edited_ms);
        let awaits = |direction: &SiteDirection| {
            in_force[*direction] != topics[*direction]
                || reported.is_some_and(|it| it.directions.contains(direction))
        };
        SiteDirection::ALL.into_iter().filter(awaits).collect()
    }

    /// What stays in force when the topics change to `new`, if that is not `new`. Narrowing never awaits
    /// approval, so a site cannot keep a right by reporting a low ceiling.
    pub(crate) fn held_after(&self, new: &SiteTopics) -> Option<SiteTopics> {
        let (ceiling, in_force) = (self.ceiling.as_ref()?, self.in_force());
        let held = SiteTopics::from_fn(|it| {
            let is_allowed = is_within(&new[it], &joined(&ceiling[it], &in_force[it]));
            if is_allowed { new[it].clone() } else { in_force[it].clone() }
        });
        Some(held).filter(|it| it != new)
    }

    /// This record with the ceiling that the site reports, if that differs.
    pub fn with_ceiling(&self, reported: Option<SiteTopics>) -> Option<Self> {
        let filters = || reported.iter().flat_map(|it| it.to_site.iter().chain(&it.from_site));
        let is_small = filters().count() <= CEILING_FILTERS_MAX
            && filters().map(String::len).sum::<usize>() <= CEILING_BYTES_MAX;
        let mut site = (is_small && reported != self.ceiling).then(|| self.clone())?;
        site.ceiling = reported;
        Some(site)
    }

    /// This record without the former filters of the directions that the site has applied, if there are any.
    pub fn settled(
        &self,
        applied_ms: Option<u64>,
        unapproved: Option<&Unapproved>,
        now_ms: u64,
    ) -> Option<Self> {
        let (former, new) = (self.held.as_ref()?, self.terms.topics());
        let is_applied = |direction| match unapproved {
            Some(it) => Some(it.edited_ms) == self.edited_ms && !it.directions.contains(&direction),
            None => applied_ms == self.edited_ms,
        };
        let held = SiteTopics::from_fn(|it| if is_applied(it) { &new } else { former }[it].clone());
        let withdraws = SiteDirection::ALL.into_iter().any(|it| !is_within(&former[it], &held[it]));
        let mut site = (held != *former).then(|| self.clone())?;
        site.held = Some(held).filter(|it| *it != new);
        site.withdrawn_ms = withdraws.then_some(now_ms).or(self.withdrawn_ms);
        Some(site)
    }

    /// The edit to send in answer to a report. A site may hold a pending edit that this record does not
    /// know, after a restore of the hub; the present topics then replace it.
    pub fn edit_for(&self, applied_ms: Option<u64>, has_pending: bool) -> Option<HubEdit> {
        let present = || self.edit(self.edited_ms.unwrap_or(self.issued_ms), applied_ms);
        self.edit_after(applied_ms).or_else(|| has_pending.then(present))
    }
}
