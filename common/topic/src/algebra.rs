//! Matching and intersection of topic filters (T-2, T-3), on plain text.
//!
//! Nothing here checks validity; on invalid text the results are defined but meaningless.

use std::ops::ControlFlow;

use crate::scan::first_slash;

/// T-2: whether `filter` matches the topic `name`. One pass over both, without allocation.
pub fn matches(name: &str, filter: &str) -> bool {
    // A leading wildcard does not match a topic that starts with `$` (T-2).
    if name.starts_with('$') && filter.starts_with(['+', '#']) {
        return false;
    }
    match_rest(name.as_bytes(), filter.as_bytes()).0
}

/// The number of bytes at the end of a topic name that a match did not read. Any other ending gives
/// the same result. `None`, the least value, means that the result depends on where the name ends.
pub(crate) type Unread = Option<usize>;

/// Matches the remaining levels of a name and a filter (T-2), without the rule for a leading `$`.
///
/// Compares bytes, and looks at levels only where the two differ, so a tail of many levels costs
/// little more than a string comparison.
#[inline]
pub(crate) fn match_rest(mut name: &[u8], mut filter: &[u8]) -> (bool, Unread) {
    let mut word_start = true;
    loop {
        match (name, filter) {
            (_, [b'#']) if word_start => return (true, Some(name.len())),
            ([], []) => return (true, None),
            // `a/#` also matches its parent level, `a`.
            ([], [b'/', b'#']) => return (true, None),
            (_, [b'+', filter_rest @ ..]) if word_start => {
                let end = first_slash(name).unwrap_or(name.len());
                (name, filter, word_start) = (name.get(end..).unwrap_or(&[]), filter_rest, false);
            }
            ([x, name_rest @ ..], [y, filter_rest @ ..]) if x == y => {
                (name, filter, word_start) = (name_rest, filter_rest, *x == b'/');
            }
            _ => return (false, name.len().checked_sub(1)),
        }
    }
}

/// Splits a topic into its first level and the text after the slash, if there is one.
#[inline]
pub(crate) fn split_word(text: &str) -> (&str, Option<&str>) {
    // A plain byte loop is faster than `str::find`, because levels are short.
    match text.bytes().position(|byte| byte == b'/') {
        Some(slash) => {
            text.split_at_checked(slash).map_or((text, None), |(word, rest)| (word, rest.get(1..)))
        }
        None => (text, None),
    }
}

/// [`split_word`] for bytes, which need no checks for character boundaries.
#[inline]
pub(crate) fn split_level(text: &[u8]) -> (&[u8], Option<&[u8]>) {
    match first_slash(text) {
        Some(slash) => (&text[..slash], Some(&text[slash + 1..])),
        None => (text, None),
    }
}

/// T-3: the filter that matches exactly the names matched by both `a` and `b`.
///
/// `/#` and `+` intersect in the empty string, as in EMQX, although no topic name is empty. That is
/// not a valid filter, so [`intersections`](crate::intersections) leaves it out.
pub fn intersect(a: &str, b: &str) -> Option<String> {
    let mut result = String::with_capacity(a.len().max(b.len()));
    let mut first = true;
    let met = walk_intersection(a, b, |piece| {
        if !first {
            result.push('/');
        }
        first = false;
        result.push_str(piece);
        ControlFlow::Continue(())
    });
    met.then_some(result)
}

/// T-3: whether every name matched by `a` is matched by `b`; that is `intersect(a, b) == Some(a)`,
/// without building it.
pub fn is_subset(a: &str, b: &str) -> bool {
    let mut expected = Some(a);
    let met = walk_intersection(a, b, |piece| {
        let Some(rest) = expected.and_then(|text| text.strip_prefix(piece)) else {
            return ControlFlow::Break(());
        };
        expected = match rest.strip_prefix('/') {
            Some(rest) => Some(rest),
            None if rest.is_empty() => None,
            None => return ControlFlow::Break(()),
        };
        ControlFlow::Continue(())
    });
    met && expected.is_none()
}

/// Passes the intersection to `emit` in pieces of one or more levels. Returns false if the filters
/// do not intersect, or if `emit` breaks.
fn walk_intersection<'a>(
    a: &'a str,
    b: &'a str,
    mut emit: impl FnMut(&'a str) -> ControlFlow<()>,
) -> bool {
    let hidden = |x: &str, y: &str| x.starts_with('$') && y.starts_with(['+', '#']);
    if hidden(a, b) || hidden(b, a) {
        return false;
    }
    let (mut a, mut b) = (Some(a), Some(b));
    loop {
        let piece = match (a, b) {
            (None, None) => return true,
            // `#` matches everything, so emit the other filter's remaining levels. If it has none,
            // the intersection ends at the parent level.
            (Some("#"), rest) | (rest, Some("#")) => {
                return rest.is_none_or(|rest| emit(rest).is_continue());
            }
            (None, _) | (_, None) => return false,
            (Some(x), Some(y)) => {
                let (x_word, x_rest) = split_word(x);
                let (y_word, y_rest) = split_word(y);
                (a, b) = (x_rest, y_rest);
                match (x_word, y_word) {
                    ("+", word) | (word, "+") => word,
                    (word, other) if word == other => word,
                    _ => return false,
                }
            }
        };
        if emit(piece).is_break() {
            return false;
        }
    }
}
