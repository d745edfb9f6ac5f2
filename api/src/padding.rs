//! Refuses a name that begins or ends with a space or an invisible character. MQTT allows such
//! names, but nearly all come from pasting, and then match no client.

use spanmq_api_model::ExactQuery;

use crate::error::{ApiError, ApiResult};

fn is_padding(char: char) -> bool {
    char.is_whitespace() || matches!(char, '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}')
}

/// Checks the value `name` of the request's `field`, unless the caller has confirmed it.
pub(crate) fn check(field: &str, name: &str, query: ExactQuery) -> ApiResult<()> {
    let Some(problem) = problem(name, query) else { return Ok(()) };
    Err(ApiError::bad_request(format!(
        "{field}: {problem}. Remove that character, or keep it with ?exact=true (--exact on the \
         command line)."
    )))
}

/// What is wrong with `name`, without advice.
pub(crate) fn problem(name: &str, query: ExactQuery) -> Option<String> {
    let trimmed = name.trim_matches(is_padding);
    (trimmed != name && query.exact != Some(true)).then(|| {
        format!(
            "{name:?} begins or ends with a space or an invisible character, so it does not match \
             {trimmed:?}"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn padded_name_is_refused_unless_it_is_confirmed() {
        let accepts = |name, exact| check("who", name, ExactQuery { exact }).is_ok();
        for name in ["dev-1 ", "\tdev-1", "dev-1\r\n", "dev-1\u{a0}", "\u{feff}a", "a\u{200b}", " "]
        {
            assert!(!accepts(name, None) && !accepts(name, Some(false)), "{name:?}");
            assert!(accepts(name, Some(true)), "{name:?}");
        }
        assert!(accepts("dev 1", None) && accepts("设备", None));
    }
}
