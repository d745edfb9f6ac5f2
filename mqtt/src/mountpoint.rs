//! Mountpoints: a prefix for all topics of a listener's clients (decision 31). Pure.
//!
//! A client's mountpoint is part of its principal. So it is stored with the session and the will, travels with a
//! relayed connection, and keeps the session from a client of another tenant.

use std::borrow::Cow;
use std::sync::Arc;

/// MQTT allows it in no name or topic.
const SEPARATOR: char = '\0';

/// Who has logged in, and the mountpoint, which is empty if there is none.
#[must_use]
pub fn split(principal: &str) -> (&str, &str) {
    principal.split_once(SEPARATOR).unwrap_or((principal, ""))
}

/// The topic as the client knows it. `a/#` also matches `a` and `a/`, which stay as they are.
#[must_use]
pub fn unmounted<'a>(mountpoint: &str, topic: &'a str) -> &'a str {
    topic.strip_prefix(mountpoint).filter(|rest| !rest.is_empty()).unwrap_or(topic)
}

pub(crate) fn mounted<'a>(mountpoint: &str, topic: &'a str) -> Cow<'a, str> {
    if mountpoint.is_empty() { topic.into() } else { [mountpoint, topic].concat().into() }
}

/// The principal of a client of a listener with this template, in which each placeholder ends a level.
///
/// # Errors
/// Why its names cannot be used.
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
    fn a_name_fills_one_level_and_is_not_read_as_a_placeholder() {
        assert_eq!(
            mountpoint("t-${username}/${clientid}/", "c", Some("a${clientid}")).unwrap(),
            "t-a${clientid}/c/"
        );
        assert_eq!(mountpoint("", "a/b", None).unwrap(), "");
    }

    #[test]
    fn a_name_that_could_reach_other_topics_is_refused() {
        for name in
            [None, Some(""), Some("a/b"), Some("+"), Some("a#"), Some("$SYS"), Some("$share")]
        {
            assert_eq!(mountpoint("${username}/", "c", name), None, "{name:?}");
        }
        assert!(principal("jwt:sub:a\0victim/".into(), "", "c", None).is_err());
    }
}
