//! `server`: one or several addresses of the remote's listener (C-5, C-14), or a URL.

use super::{ValidationError, url};
use serde_json::json;
use std::fmt;

const MQTT_PORT: u16 = 1883;
const KAFKA_PORT: u16 = 9092;
/// Maximum number of addresses in a list. Parsed, each takes twenty times its shortest text.
const ADDRESSES_MAX: usize = 10_000;

/// The addresses of one link, at least one, in the order given.
#[derive(derive_more::Debug, Clone, PartialEq, Eq)]
pub struct Servers {
    #[debug("{:?}", url::masked(text))]
    text: String,
    scheme: Option<Scheme>,
    addresses: Vec<ServerAddress>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scheme {
    Mqtt,
    Mqtts,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ServerAddress {
    /// A host name, an IPv4 address, or an IPv6 address without brackets.
    pub host: String,
    pub port: u16,
}

impl fmt::Display for ServerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

impl Servers {
    /// Parses the `server` setting: a comma-separated list of the remote's addresses.
    ///
    /// # Errors
    /// An address is invalid (C-5). The error does not name the configuration key.
    pub fn parse(text: &str) -> Result<Servers, ValidationError> {
        Self::parse_list(text, MQTT_PORT)
    }

    /// Parses a list of Kafka bootstrap servers.
    pub(super) fn parse_kafka(text: &str) -> Result<Servers, ValidationError> {
        Self::parse_list(text, KAFKA_PORT)
    }

    /// Parses the host and port of a URL. The error does not quote the URL, which may contain a
    /// secret.
    pub(super) fn parse_url(text: &str) -> Result<Servers, ValidationError> {
        let refusal = |advice| ValidationError::advised("invalid_url", advice);
        let origin = split_url(text).and_then(|(origin, _)| origin.split_once("://"));
        let (scheme, host) =
            origin.ok_or_else(|| refusal("Use a URL that begins with http:// or https://."))?;
        let is_plain =
            host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_:[]".contains(&byte));
        let (_, address) = match parse_one(host, if scheme == "https" { 443 } else { 80 }) {
            _ if host.contains("${") => {
                Err("Placeholders are allowed only in the path and the query.")
            }
            _ if host.contains('@') => Err("Move the login from the URL to username and password."),
            parsed => {
                parsed.ok().filter(|_| is_plain).ok_or("Check the host and the port of the URL.")
            }
        }
        .map_err(refusal)?;
        Ok(Servers { text: text.to_owned(), scheme: None, addresses: vec![address] })
    }

    fn parse_list(text: &str, default_port: u16) -> Result<Servers, ValidationError> {
        let refuse = |word: &str| {
            Err(ValidationError::new(json!({ "reason": word, "value": url::masked(text) })))
        };
        if text.trim().is_empty() {
            return refuse("cannot_be_empty");
        }
        let advice = match text.split_once("://") {
            Some(("ws" | "wss", _)) => Some(
                "For WebSocket, use HOST:PORT with protocol = mqtt and mqtt.websocket_path; for wss, also ssl.enable.",
            ),
            Some(("http" | "https", _)) => Some("To send messages to a URL, set protocol = http."),
            _ => None,
        };
        if let Some(advice) = advice {
            let mut error = ValidationError::advised("unsupported_scheme", advice);
            error.body.insert("value".into(), url::masked(text).into());
            return Err(error);
        }
        if text.split(',').count() > ADDRESSES_MAX {
            return refuse("too_many_addresses");
        }
        let mut scheme = None;
        let mut addresses = Vec::new();
        for part in text.split(',') {
            match parse_one(part.trim(), default_port) {
                Ok((given, address)) => {
                    // A single `mqtts://` address makes the whole list require TLS.
                    scheme = match (scheme, given) {
                        (Some(Scheme::Mqtts), _) | (_, None) => scheme,
                        _ => given,
                    };
                    addresses.push(address);
                }
                Err(word) => return refuse(word),
            }
        }
        Ok(Servers { text: text.to_owned(), scheme, addresses })
    }

    /// Returns the `server` setting for users and logs.
    pub fn masked(&self) -> String {
        url::masked_with_path(&self.text)
    }

    /// Whether `other` has each of these addresses, and for a URL also its scheme.
    pub(super) fn is_within(&self, other: &Servers) -> bool {
        let is_https = |it: &Servers| it.text.starts_with("https://");
        is_https(self) == is_https(other)
            && self.addresses.iter().all(|it| other.addresses.contains(it))
    }

    /// Returns the `server` setting exactly as configured. A URL may contain secrets.
    pub fn as_text(&self) -> &str {
        &self.text
    }

    pub fn scheme(&self) -> Option<Scheme> {
        self.scheme
    }

    pub fn addresses(&self) -> &[ServerAddress] {
        &self.addresses
    }

    /// Returns each address once, with its index, in the order for one round of connection
    /// attempts. The order starts at a pseudo-random index (C-14), but `home`, the index of the
    /// last used address, comes first: that remote node can recognise resent messages as duplicates
    /// (W-44).
    pub fn round(
        &self,
        home: Option<usize>,
        random: u64,
    ) -> impl Iterator<Item = (usize, &ServerAddress)> {
        let count = self.addresses.len();
        let start = usize::try_from(random % (count.max(1) as u64)).unwrap_or(0);
        let home = home.filter(|home| *home < count);
        let others = (0..count).cycle().skip(start).take(count);
        let others = others.filter(move |position| Some(*position) != home);
        let order = home.into_iter().chain(others);
        order.filter_map(|position| Some((position, self.addresses.get(position)?)))
    }
}

/// Splits an HTTP URL into its origin and its path and query.
pub(super) fn split_url(url: &str) -> Option<(&str, &str)> {
    let rest = url.strip_prefix("https://").or(url.strip_prefix("http://"))?;
    let target = rest.find(['/', '?']).map_or(0, |at| rest.len().saturating_sub(at));
    url.split_at_checked(url.len().saturating_sub(target))
}

fn parse_one(
    text: &str,
    default_port: u16,
) -> Result<(Option<Scheme>, ServerAddress), &'static str> {
    let (scheme, rest) = match text.split_once("://") {
        None => (None, text),
        Some(("mqtt", rest)) => (Some(Scheme::Mqtt), rest),
        Some(("mqtts", rest)) => (Some(Scheme::Mqtts), rest),
        Some(_) => return Err("unsupported_scheme"),
    };
    let (host, port) = match rest.strip_prefix('[') {
        Some(bracketed) => {
            let (host, tail) = bracketed.split_once(']').ok_or("bad_host_port")?;
            host.parse::<std::net::Ipv6Addr>().map_err(|_| "bad_host_port")?;
            match tail.strip_prefix(':') {
                Some(port) => (host, Some(port)),
                None if tail.is_empty() => (host, None),
                None => return Err("bad_host_port"),
            }
        }
        None => match rest.split_once(':') {
            Some((_, port)) if port.contains(':') => return Err("bad_host_port"),
            Some((host, port)) => (host, Some(port)),
            None => (rest, None),
        },
    };
    if host.contains(char::is_whitespace) {
        return Err("hostname_has_space");
    }
    if port.is_none() && !host.is_empty() && host.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err("expecting_hostname_but_got_a_number");
    }
    if host.is_empty() || host.contains(['/', '@', '?', '#']) || host.contains(char::is_control) {
        return Err("bad_host_port");
    }
    let port = port.map_or(Ok(default_port), parse_port)?;
    Ok((scheme, ServerAddress { host: host.to_owned(), port }))
}

fn parse_port(text: &str) -> Result<u16, &'static str> {
    if text.is_empty() || !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err("bad_port_number");
    }
    match text.parse::<u32>() {
        Ok(0) => Err("bad_port_number"),
        Ok(port) => u16::try_from(port).map_err(|_| "port_number_too_large"),
        Err(_) => Err("port_number_too_large"),
    }
}
