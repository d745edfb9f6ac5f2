//! Escapes the characters that control a terminal, or hide or reorder text, in JSON and YAML. Parsers
//! read the same values as without the escapes.

/// Whether `c` is a control character, a bidirectional control, a line separator or invisible. The
/// joiners U+200C and U+200D are not, because Persian words and emoji need them.
pub(super) fn is_unprintable(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{ad}' | '\u{61c}' | '\u{180e}' | '\u{200b}' | '\u{200e}' | '\u{200f}')
        || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}')
        || matches!(c, '\u{fff9}'..='\u{fffb}' | '\u{fffe}' | '\u{ffff}' | '\u{e0000}'..='\u{e007f}')
}

/// `text` is JSON.
pub(crate) fn json(text: &str) -> String {
    escaped(text, |c| c.encode_utf16(&mut [0; 2]).iter().map(|it| format!("\\u{it:04x}")).collect())
}

/// `text` is a JSON scalar that becomes a part of YAML, which has no surrogate pairs.
pub(super) fn yaml(text: &str) -> String {
    escaped(text, |c| match u32::from(c) {
        code @ ..=0xffff => format!("\\u{code:04x}"),
        code => format!("\\U{code:08x}"),
    })
}

/// In JSON, the characters from U+007F on occur only inside strings, and the control characters
/// below it are escaped already.
fn escaped(text: &str, escape: impl Fn(char) -> String) -> String {
    let mut safe = String::with_capacity(text.len());
    for c in text.chars() {
        match c >= '\u{7f}' && is_unprintable(c) {
            true => safe.push_str(&escape(c)),
            false => safe.push(c),
        }
    }
    safe
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::is_unprintable;

    #[test]
    fn json_escapes_every_unprintable_character_and_keeps_its_value() {
        let all: String = ('\0'..=char::MAX).filter(|c| is_unprintable(*c)).collect();
        assert!(all.contains('\u{9b}') && all.contains('\u{202e}'));
        let value = json!({ all.clone(): [format!("\\{all}"), "ü😀"] });
        let text = super::json(&value.to_string());
        assert!(!text.contains(is_unprintable) && text.contains("ü😀"), "{text}");
        assert_eq!(serde_json::from_str::<Value>(&text).unwrap(), value);
    }
}
