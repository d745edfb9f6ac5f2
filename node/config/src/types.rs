//! Small value types of the configuration: secrets, addresses, sizes, names.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

/// A number of bytes; written `512KB`, `1MB` (1024-based) or as a plain number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ByteSize(pub u64);

/// A value, or no limit at all (written `infinity`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum OrInfinity<T> {
    Finite(T),
    Infinity,
}

impl<T: Copy> OrInfinity<T> {
    pub fn finite(&self) -> Option<T> {
        match self {
            Self::Finite(value) => Some(*value),
            Self::Infinity => None,
        }
    }
}

/// The lifetime of sessions or messages. A written value also applies where the default makes an
/// exception (decision 92), so the type remembers which it is.
#[derive(Debug, Clone, Copy)]
pub struct Lifetime {
    pub time: OrInfinity<std::time::Duration>,
    pub is_written: bool,
}

impl Lifetime {
    pub(crate) const DEFAULT: Self = Self {
        time: OrInfinity::Finite(std::time::Duration::from_hours(30 * 24)),
        is_written: false,
    };
}

/// Compares only the times, so that a rendered configuration equals its source.
impl PartialEq for Lifetime {
    fn eq(&self, other: &Self) -> bool {
        self.time == other.time
    }
}

/// A value, or the feature is off (written `disabled`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OrDisabled<T> {
    Enabled(T),
    Disabled,
}

impl<T: Copy> OrDisabled<T> {
    pub fn enabled(&self) -> Option<T> {
        match self {
            Self::Enabled(value) => Some(*value),
            Self::Disabled => None,
        }
    }
}

/// A count per period, written `1000/s`, `500/10s` or `1MB/s`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rate(pub Option<(u64, Duration)>);

impl Rate {
    /// No rate limit, written `infinity` or `0`. `0` is accepted because EMQX uses it for a burst
    /// rate that is not set.
    pub const UNSET: Self = Self(None);
}

/// An address to listen on. Port 0 = any free one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BindAddr(pub SocketAddr);

impl BindAddr {
    pub fn is_loopback(&self) -> bool {
        self.0.ip().to_canonical().is_loopback()
    }
}

/// A `host:port` to connect to. The host may be a DNS name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostPort {
    pub host: String,
    pub port: u16,
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

/// `NAME@HOST`, unique in the cluster. It is used as a topic level, so it cannot contain `/`, `+`
/// or `#`.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
#[display("{text}")]
pub struct NodeName {
    text: String,
    at: usize,
}

impl NodeName {
    /// Maximum length of a node name.
    pub const BYTES_MAX: usize = 255;

    /// Validates a node name.
    ///
    /// # Errors
    /// A description of the naming rule that `text` violates.
    pub fn parse(text: &str) -> Result<Self, String> {
        let bad = |why: &str| Err(format!("a node name is NAME@HOST {why}"));
        if text.len() > Self::BYTES_MAX {
            return bad("of at most 255 bytes");
        }
        if text.contains(['/', '+', '#']) {
            return bad("without `/`, `+` and `#`");
        }
        if text.chars().any(|c| c.is_control() || c.is_whitespace()) {
            return bad("without spaces or control characters");
        }
        match text.split_once('@') {
            Some((name, host)) if !name.is_empty() && !host.is_empty() && !host.contains('@') => {
                Ok(Self { at: name.len(), text: text.to_owned() })
            }
            _ => bad("with exactly one `@`, such as spanmq@10.0.0.1"),
        }
    }

    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// The part after the `@`.
    pub fn host(&self) -> &str {
        self.text.get(self.at + 1..).unwrap_or_default()
    }
}

/// The name by which linked clusters identify a cluster. It is used as a topic level.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
pub struct ClusterName(String);

impl ClusterName {
    /// The default cluster name.
    pub const DEFAULT: &str = "emqxcl";
    /// The warning that the log and `spanmq link add` show if the cluster has the default name.
    pub const DEFAULT_ADVICE: &str = "this cluster has the default name emqxcl, and two clusters \
        with the same name cannot be linked; set cluster.name (--cluster-name) before a cluster's \
        first start";

    /// Validates a cluster name (C-2).
    ///
    /// # Errors
    /// A description of the naming rule that `text` violates.
    pub fn parse(text: &str) -> Result<Self, String> {
        if text.is_empty() || text.len() > 254 {
            return Err("a cluster name has 1 to 254 bytes".into());
        }
        if text.contains(['/', '+', '#']) || text.chars().any(char::is_control) {
            return Err("a cluster name has no `/`, `+`, `#` and no control characters".into());
        }
        Ok(Self(text.to_owned()))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}
