//! Masks the login and the query's values of a URL, and restores the values when a client sends the
//! masked URL back.

use super::REDACTED;

/// Returns a URL, a path or a list of addresses without its secrets. The text need not be valid,
/// because errors and the audit log show refused ones.
pub fn masked(url: &str) -> String {
    let text = match url.split_once('?') {
        Some((start, query)) => {
            format!("{start}?{}", Vec::from_iter(query.split('&').map(masked_pair)).join("&"))
        }
        None => url.to_owned(),
    };
    if !has_login(url) {
        return text;
    }
    // The `@` is gone if the password has a `?`.
    text.rsplit_once('@').map_or(REDACTED.to_owned(), |(_, rest)| format!("{REDACTED}@{rest}"))
}

/// Like [`masked`], and also without the path of an HTTP URL, in which webhooks have their token.
pub(crate) fn masked_with_path(url: &str) -> String {
    let text = masked(url);
    let is_http = url.trim_start().get(..4).is_some_and(|it| it.eq_ignore_ascii_case("http"));
    let (start, query) = text.split_at(text.find('?').unwrap_or(text.len()));
    let host = start.find("://").map_or(0, |at| at + 3);
    match start[host..].split_once('/') {
        Some((_, path)) if is_http && !path.is_empty() => {
            format!("{}{REDACTED}{query}", &start[..start.len() - path.len()])
        }
        _ => text,
    }
}

/// Whether the text is one placeholder and nothing else.
pub(super) fn is_placeholder(text: &str) -> bool {
    let inner = text.strip_prefix("${").and_then(|rest| rest.strip_suffix('}'));
    inner.is_some_and(|name| !name.contains('}'))
}

/// An `@` ends a login unless it follows a well-formed host, because a password may contain `/` or `?`.
fn has_login(url: &str) -> bool {
    let Some((before, _)) = url.split_once('@') else { return false };
    let before = before.split_once("://").map_or(before, |(_, rest)| rest);
    let Some((host, _)) = before.split_once(['/', '?']) else { return true };
    let port = host.rsplit(']').next().and_then(|it| it.split_once(':')).map(|(_, port)| port);
    port.is_some_and(|port| port.parse::<u16>().is_err())
}

/// Splits `name=value` after the `=`. Text without one is a value, such as a bare token.
fn split_pair(pair: &str) -> (&str, &str) {
    // Trailing `=` alone are the padding of base64.
    let at = pair.trim_end_matches('=').find('=').map_or(0, |at| at + 1);
    pair.split_at(at)
}

fn masked_pair(pair: &str) -> String {
    let (name, value) = split_pair(pair);
    let is_harmless = value.is_empty() || is_placeholder(value);
    if is_harmless { pair.to_owned() } else { format!("{name}{REDACTED}") }
}

/// Replaces each masked value in the query of `url` with the value of that name in `stored`. Returns
/// `None` if that lacks one.
pub(super) fn restored(url: &str, stored: Option<&str>) -> Option<String> {
    let Some((start, query)) = url.split_once('?') else { return Some(url.to_owned()) };
    let stored = stored.and_then(|it| it.trim().split_once('?')).map(|(_, query)| query);
    let mut unused = Vec::from_iter(stored.into_iter().flat_map(|it| it.split('&')));
    let restore = |pair| {
        let (name, value) = split_pair(pair);
        // A repeated name takes the stored values in their order.
        let at = unused.iter().position(|it| split_pair(it).0 == name);
        let old = at.map(|at| unused.remove(at));
        if value.trim_end() == REDACTED { old } else { Some(pair) }
    };
    let pairs: Option<Vec<_>> = query.split('&').map(restore).collect();
    Some(format!("{start}?{}", pairs?.join("&")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn login_and_query_values_are_masked_even_in_an_invalid_url() {
        for (url, shown) in [
            ("a:1883, mqtts://[::1]:2", "a:1883, mqtts://[::1]:2"),
            ("https://h:1/users/a@b", "https://h:1/users/a@b"),
            ("https://h/in?key=s&c=${clientid}&s", "https://h/in?key=******&c=${clientid}&******"),
            ("https://h?a=${id}s${id}&b=s==&s==", "https://h?a=******&b=******&******"),
            ("/mqtt?user=a@b", "/mqtt?user=******"),
            ("https://ann:s@h/?mail=a@b&key=s", "******@h/?mail=******&key=******"),
            ("https://ann:s/s@s@h", "******@h"),
            ("https://ann:s?s@h", "******"),
            ("mqtt://a:1,mqtt://ann:s@b", "******@b"),
        ] {
            assert_eq!(masked(url), shown);
        }
    }

    #[test]
    fn masked_values_are_restored_by_name_and_order() {
        let stored = "/in?a=1&b=2&a=3&bare&empty=";
        assert_eq!(restored(&masked(stored), Some(stored)).as_deref(), Some(stored));
        let edited = restored("/new?b=******&a=9&a=******&c=4", Some(stored));
        assert_eq!(edited.as_deref(), Some("/new?b=2&a=9&a=3&c=4"));
        assert_eq!(restored("/in?c=******", Some(stored)), None);
        assert_eq!(restored("/in?a=******", None), None);
    }
}
