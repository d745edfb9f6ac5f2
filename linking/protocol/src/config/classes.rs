//! The `classes` section: traffic classes, which set the send order, maximum age and drop order of
//! messages.

use std::sync::Arc;

use serde_json::{Value, json};

use super::fields::Fields;
use super::{DurationOrInfinity, TopicList, ValidationError};

/// Maximum number of classes per link, besides the default class.
pub const CLASSES_MAX: usize = 16;
/// Number of priorities, which range from 0 to 9. A higher one is sent first and dropped last.
pub const PRIORITIES: usize = 10;
/// Priority of the default class, and of any class that does not set one.
pub const DEFAULT_PRIORITY: u8 = 5;
/// Name of the class for topics that match no configured class.
pub const DEFAULT_CLASS: &str = "default";
const NAME_BYTES_MAX: usize = 32;

/// One entry of `classes`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TrafficClass {
    /// Also used as a folder name, so it may contain only lower-case letters, digits, `-` and `_`.
    pub name: Arc<str>,
    /// The topic filters of the class, written without the link's prefixes like `topics` and
    /// `send`.
    pub topics: TopicList,
    pub priority: u8,
    /// Maximum time that a message stays buffered. Default: `buffer.max_age`.
    pub max_age: Option<DurationOrInfinity>,
    /// Percentage of the link's buffer that the class may fill. Default: 100.
    pub buffer_share: u8,
    /// Buffer only the latest message per topic: a new message replaces the queued one.
    pub latest: bool,
    /// After an outage, send new messages before the backlog.
    pub live_first: bool,
    /// Keep sending this class even when the volume quota of `cap` is used up.
    pub exempt: bool,
}

/// The classes of a link, in the order in which they are matched.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Classes(Vec<Arc<TrafficClass>>);

impl Classes {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = &Arc<TrafficClass>> {
        self.0.iter()
    }

    /// Returns the first class that matches `topic`, given without prefix. `None` means the default
    /// class.
    pub fn of(&self, topic: &str) -> Option<&Arc<TrafficClass>> {
        self.iter().find(|class| class.topics.matches(topic))
    }

    pub(super) fn to_json(&self) -> Value {
        self.iter().map(|class| class.to_json()).collect()
    }

    pub(super) fn read(fields: &mut Fields<'_, '_>) -> Self {
        let classes = fields.objects("classes", CLASSES_MAX, read_class);
        let classes: Vec<_> = classes.into_iter().flatten().map(Arc::new).collect();
        let is_repeated = |at: &usize| classes[..*at].iter().any(|it| it.name == classes[*at].name);
        if let Some(at) = (0..classes.len()).find(is_repeated) {
            let advice = format!("Two classes are named {}; rename one.", classes[at].name);
            fields.fail("classes", ValidationError::advised("duplicated_class_name", &advice));
        }
        Self(classes)
    }
}

impl TrafficClass {
    pub fn to_json(&self) -> Value {
        let topics: Vec<_> = self.topics.iter().map(|filter| filter.as_str()).collect();
        let mut out = json!({ "name": &*self.name, "topics": topics, "priority": self.priority });
        if let Some(max_age) = &self.max_age {
            out["max_age"] = max_age.as_text().into();
        }
        if self.buffer_share < 100 {
            out["buffer_share"] = format!("{}%", self.buffer_share).into();
        }
        let flags =
            [("latest", self.latest), ("live_first", self.live_first), ("exempt", self.exempt)];
        for (name, _) in flags.into_iter().filter(|(_, is_set)| *is_set) {
            out[name] = true.into();
        }
        out
    }
}

fn read_class(fields: &mut Fields<'_, '_>) -> Option<TrafficClass> {
    let (name, topics) = (read_name(fields), read_topics(fields));
    let priority = fields.int32("priority", 0..=PRIORITIES as u32 - 1, "0..9");
    let max_age = fields.span_or_infinity("max_age");
    let percent = |text: &str| text.strip_suffix('%')?.trim().parse().ok();
    let buffer_share = fields.advised(
        "buffer_share",
        |text| percent(text).filter(|share| (1..=100).contains(share)),
        "Use a percentage from 1% to 100%, such as \"25%\".",
    );
    let [latest, live_first, exempt] =
        ["latest", "live_first", "exempt"].map(|name| fields.flag(name).unwrap_or(false));
    Some(TrafficClass {
        name: name?,
        topics: topics?,
        priority: priority.map_or(DEFAULT_PRIORITY, |priority| priority as u8),
        max_age,
        buffer_share: buffer_share.unwrap_or(100),
        latest,
        live_first,
        exempt,
    })
}

fn read_name(fields: &mut Fields<'_, '_>) -> Option<Arc<str>> {
    if fields.value("name").is_none() {
        fields.required("name");
    }
    let is_plain = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_');
    let is_name = |name: &str| {
        (1..=NAME_BYTES_MAX).contains(&name.len())
            && name.bytes().all(is_plain)
            && name != DEFAULT_CLASS
    };
    let advice = "Use 1 to 32 lower-case letters, digits, - or _. The name default is reserved: \
                  to set options for all other topics, end the list with a class for #.";
    fields.advised("name", |name| is_name(name).then(|| name.into()), advice)
}

fn read_topics(fields: &mut Fields<'_, '_>) -> Option<TopicList> {
    if fields.value("topics").is_none_or(|topics| *topics == json!([])) {
        fields.required("topics");
        return None;
    }
    let texts = fields.texts("topics")?;
    TopicList::new(&texts).map_err(|error| fields.fail("topics", error)).ok()
}
