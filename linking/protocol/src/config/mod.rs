//! Link configuration: from JSON to checked values and back (docs/dev/link-protocol.md#configuration, R-1,
//!
//!
//! Defines validation, defaults, error texts and the effect of a change on a running link. Files,
//! certificates on disk and storage are left to the I/O crates.
//!
//! *Invariants*: a [`LinkConfig`] satisfies every configuration rule that can be checked without
//! I/O. Secrets never appear in `Debug` output, in errors, or in [`LinkConfig::to_json`] with
//! [`Reveal::Redacted`].

mod cap;
mod ceiling;
mod change;
mod classes;
mod crossing_rules;
mod edit;
mod error;
mod explain;
mod fields;
mod former_defaults;
mod link;
mod list;
mod mqtt;
mod parse;
mod prefixes;
mod protocol;
mod redact;
mod region;
mod region_rules;
mod render;
mod retained;
mod secret;
mod server;
mod sink;
mod sink_rules;
mod ssl;
mod stored_secrets;
#[cfg(test)]
mod tests;
mod tls_rules;
mod topics;
mod tuning;
mod units;
mod url;
mod warnings;

pub use cap::{Cap, Period};
pub use ceiling::{SiteDirection, SiteTopics, keep_ceiling};
pub use change::Restarts;
pub use classes::{
    CLASSES_MAX, Classes, DEFAULT_CLASS, DEFAULT_PRIORITY, PRIORITIES, TrafficClass,
};
pub use crossing_rules::remove_ignored_topics;
pub use edit::{ALIASES, edit, merge};
pub use error::{PathBase, ValidationError, all_errors_text, first_error_text};
pub use explain::explain_errors;
pub use former_defaults::FormerDefault;
pub use link::{INFLIGHT_UNSET, LinkConfig, POOL_UNSET};
pub use list::check_list;
pub use mqtt::{MqttOptions, MqttVersion, Variant};
pub use parse::{
    ParseContext, parse_create, parse_file, parse_file_over, parse_over, parse_stored, parse_update,
};
pub use prefixes::Prefixes;
pub use redact::redact;
pub use region::Region;
pub use render::Reveal;
pub use retained::RetainedMode;
pub use secret::{REDACTED, Secret};
pub use server::{Scheme, ServerAddress, Servers};
pub use sink::{
    BatchFormat, Body, HttpOptions, KafkaCompression, KafkaOptions, Receiver, Sasl, Sink,
};
pub use ssl::{ServerName, SslConfig, TlsVersion, Verify, pem_path};
pub use topics::TopicList;
pub use tuning::{
    BufferConfig, BufferMode, Compression, DispatchStrategy, HopBufferMode, Overflow, ReplayRate,
    ResourceOpts, TcpOpts,
};
pub use units::{ByteSize, DurationOrInfinity, Span};
pub use url::masked as masked_url;
pub(crate) use url::masked_with_path;
pub use warnings::{ConfigWarning, warnings};
