//! Mountpoints: a prefix for all topics of a listener's clients (decision 31). Pure.
//!
//! A client's mountpoint is part of its principal. It is therefore stored with the session and the
//! will, is passed on with a relayed connection, and prevents a client of another tenant from
//! taking over the session.

use std::borrow::Cow;
use std::sync::Arc;

/// Separates the login from the mountpoint in a principal, the string that identifies a session's
/// owner. MQTT forbids NUL in names and topics.
const SEPARATOR: char = '\0';

/// Splits a principal into the login identity and the mountpoint, which is empty if there is none.
#[must_use]
pub fn split(principal: &str) -> (&str, &str) {
    // Each publish comes here, and a loop is faster than a search for so few bytes.
    match principal.bytes().position(|byte| char::from(byte) == SEPARATOR) {
        Some(at) => (&principal[..at], &principal[at + 1..]),
        None => (principal, ""),
    }
}

/// Strips the mountpoint from a topic. For the mountpoint `a/`, the filter `a/#` also matches the
/// topics `a` and `a/`; these are returned unchanged.
#[must_use]
pub fn unmounted<'a>(mountpoint: &str, topic: &'a str) -> &'a str {
    topic.strip_prefix(mountpoint).filter(|rest| !rest.is_empty()).unwrap_or(topic)
}

pub(crate) fn mounted<'a>(mountpoint: &str, topic: &'a str) -> Cow<'a, str> {
    if mountpoint.is_empty() { topic.into() } else { [mountpoint, topic].concat().into() }
}

/// Builds a client's principal from its login and the listener's mountpoint template. Each
/// placeholder in the template must be at the end of a topic level.
///
/// # Errors
/// The reason why the login, client ID or user name cannot be used.
pub(crate) fn principal(
    login: Arc<str>,
    template: &str,
    client_id: &str,
    username: Option<&str>,
) -> Result<Arc<str>, &'static str> {
    if login.contains(SEPARATOR) {
        return Err("its identity contains a NUL character");
    }
    if template.is_empty() {
        return Ok(login);
    }
    let level = |level: &str| {
        let names = [("${clientid}", client_id), ("${username}", username.unwrap_or_default())];
        match names
            .into_iter()
            .find_map(|(placeholder, name)| Some((level.strip_suffix(placeholder)?, name)))
        {
            Some((_, "")) => Err("the mountpoint of its listener needs a user name"),
            Some((_, name))
                if name.contains(['/', '+', '#', SEPARATOR]) || name.starts_with('$') =>
            {
                Err("a name in a mountpoint must not contain /, + or #, or begin with $")
            }
            Some((before, name)) => Ok([before, name].concat()),
            None => Ok(level.to_owned()),
        }
    };
    let levels = template.split('/').map(level).collect::<Result<Vec<_>, _>>()?;
    Ok(format!("{login}{SEPARATOR}{}", levels.join("/")).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mountpoint(template: &str, client_id: &str, username: Option<&str>) -> Option<String> {
        let principal = principal("user:u".into(), template, client_id, username).ok()?;
        assert_eq!(split(&principal).0, "user:u");
        Some(split(&principal).1.to_owned())
    }

    #[test]
    fn mountpoint_placeholders_are_expanded_but_not_recursively() {
        assert_eq!(
            mountpoint("t-${username}/${clientid}/", "c", Some("a${clientid}")).unwrap(),
            "t-a${clientid}/c/"
        );
        assert_eq!(mountpoint("", "a/b", None).unwrap(), "");
    }

    #[test]
    fn name_that_could_escape_the_mountpoint_is_refused() {
        for name in
            [None, Some(""), Some("a/b"), Some("+"), Some("a#"), Some("$SYS"), Some("$share")]
        {
            assert_eq!(mountpoint("${username}/", "c", name), None, "{name:?}");
        }
        assert!(principal("jwt:sub:a\0victim/".into(), "", "c", None).is_err());
    }
}
