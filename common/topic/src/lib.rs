//! Topic names and filters: validation, matching, intersection, union, and lookup tables. No I/O.
//!
//! Rule numbers `T-…` and `C-…` refer to the cluster linking contract, and `L6` to the security
//! requirements. This crate only decides what matches. Authorization belongs to `access`, and
//! acting on a match to the callers.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::panic))]

mod algebra;
mod charset;
mod filter;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod incremental_map;
mod levels;
mod limits;
mod name;
mod names;
mod paged;
mod scan;
mod subscription;
mod table;
mod text;
mod union;
mod word;

pub use algebra::{intersect, is_subset, matches};
pub use charset::{BadText, Charset, check_binary, is_discouraged};
pub use filter::{BadFilter, TopicFilter, check_filter};
pub use incremental_map::SteadyMap;
pub use limits::{OverLimit, TEXT_BYTES_MAX, TopicLimits, check_limits, excess_bytes};
pub use name::{BadTopic, TopicName, check_name};
pub use names::NameTable;
pub use scan::any_byte;
pub use subscription::{QUEUE_GROUP, SharedFilter, Subscription};
pub use table::{FILTER_TABLE_PARTS, FilterTable, LastMatch};
pub use union::{Union, intersections, union};
