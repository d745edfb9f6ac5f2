//! REST types for samples of the busiest topics.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// A sample to start.
#[derive(Debug, Clone, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewTopicSample {
    /// Seconds for which it counts, at most 3,600. Default: 10.
    pub duration_s: Option<u64>,
    /// Group topics by this many first levels, 1 to 128. Default: whole topics.
    pub levels: Option<usize>,
    /// Count what crosses this link or site. Default: all that is published in the cluster.
    pub link: Option<String>,
    /// Count only the topics that match this filter.
    pub topic: Option<String>,
}

/// Query parameters for reading a sample.
#[derive(Debug, Clone, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct TopicSampleQuery {
    /// `bytes` or `messages`. Default: `bytes`.
    pub sort: Option<String>,
    /// Rows for each direction, 1 to 1,000. Default: 20.
    pub limit: Option<usize>,
}

/// A sample, and what all nodes have counted so far.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TopicSample {
    /// Identifies the sample.
    pub id: String,
    /// `running`, `finished`, or `abandoned` if it stopped because it was not read for 15 s.
    pub state: String,
    /// The requested duration.
    pub duration_s: u64,
    /// For how long it has counted.
    pub elapsed_ms: u64,
    /// The sampled link or site.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub link: Option<String>,
    /// The number of levels by which topics are grouped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub levels: Option<usize>,
    /// The filter of the counted topics.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    /// The order of the rows: `bytes` or `messages`.
    pub sort: String,
    /// `published` for the cluster; `out` and `in` for a link or site.
    pub directions: Vec<TopicRanking>,
    /// The nodes whose messages are missing: they did not answer, have restarted, or are too old.
    pub unreachable: Vec<String>,
}

/// The busiest topics of one direction. Bytes are those of topics and payloads.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TopicRanking {
    /// `published`, `out` or `in`.
    pub direction: String,
    /// The messages of all topics. This is never an estimate.
    pub messages: u64,
    /// The bytes of all topics. This is never an estimate.
    pub bytes: u64,
    /// The number of distinct topics or groups. Absent if they were too many to keep.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topics: Option<usize>,
    /// Whether the counts of all rows are exact.
    pub exact: bool,
    /// The rows, busiest first.
    pub data: Vec<TopicCount>,
    /// What the rows do not account for.
    pub other: OtherTopics,
}

/// The counts of one topic, or of one group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TopicCount {
    /// The topic. A group ends in `/#`. A name of over 256 bytes is cut, and ends in `…`.
    pub topic: String,
    /// The topic had at least this many messages.
    pub messages: u64,
    /// The topic had at least this many bytes.
    pub bytes: u64,
    /// The topic had at most this many messages.
    pub messages_max: u64,
    /// The topic had at most this many bytes.
    pub bytes_max: u64,
}

/// The totals of a direction, less its rows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OtherTopics {
    /// The remaining messages.
    pub messages: u64,
    /// The remaining bytes.
    pub bytes: u64,
    /// No unlisted topic had more messages than this.
    pub topic_messages_max: u64,
    /// No unlisted topic had more bytes than this.
    pub topic_bytes_max: u64,
}
