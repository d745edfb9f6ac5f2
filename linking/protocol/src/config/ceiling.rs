//! `mqtt.ceiling`: the topics up to which a site follows its hub's edits (decision 87).

use std::ops::{Index, IndexMut};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::TopicList;
use super::fields::Fields;

/// One direction between a hub and a site.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SiteDirection {
    ToSite,
    FromSite,
}

impl SiteDirection {
    pub const ALL: [Self; 2] = [Self::ToSite, Self::FromSite];

    /// The name of this direction's field in REST.
    pub const fn name(self) -> &'static str {
        match self {
            Self::ToSite => "to_site",
            Self::FromSite => "from_site",
        }
    }
}

/// Filters for both directions between a hub and a site, without prefixes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SiteTopics {
    pub to_site: Vec<String>,
    pub from_site: Vec<String>,
}

impl SiteTopics {
    pub fn from_fn(mut filters: impl FnMut(SiteDirection) -> Vec<String>) -> Self {
        let [to_site, from_site] = SiteDirection::ALL.map(&mut filters);
        Self { to_site, from_site }
    }

    pub fn is_empty(&self) -> bool {
        self.to_site.is_empty() && self.from_site.is_empty()
    }

    pub(super) fn read(fields: &mut Fields<'_, '_>) -> Self {
        Self::from_fn(|direction| {
            let texts = fields.texts(direction.name()).unwrap_or_default();
            if let Err(error) = TopicList::new(&texts) {
                fields.fail(direction.name(), error);
            }
            texts
        })
    }
}

impl Index<SiteDirection> for SiteTopics {
    type Output = Vec<String>;

    fn index(&self, direction: SiteDirection) -> &Vec<String> {
        match direction {
            SiteDirection::ToSite => &self.to_site,
            SiteDirection::FromSite => &self.from_site,
        }
    }
}

impl IndexMut<SiteDirection> for SiteTopics {
    fn index_mut(&mut self, direction: SiteDirection) -> &mut Vec<String> {
        match direction {
            SiteDirection::ToSite => &mut self.to_site,
            SiteDirection::FromSite => &mut self.from_site,
        }
    }
}

/// Gives `body` the ceiling of the `stored` link that it replaces, unless it has its own. Otherwise a
/// program that does not know this setting would remove it, and let the hub set any topic.
pub fn keep_ceiling(body: &mut Value, stored: &Value) {
    let ceiling = &stored["mqtt"]["ceiling"];
    let can_have_one =
        body["protocol"] == "mqtt" && (body["mqtt"].is_null() || body["mqtt"].is_object());
    if can_have_one && !ceiling.is_null() && body["mqtt"]["ceiling"].is_null() {
        body["mqtt"]["ceiling"] = ceiling.clone();
    }
}
