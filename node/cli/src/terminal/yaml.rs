//! Converts between JSON values and YAML. Strings and keys are written with the quotes of JSON,
//! which is valid YAML.

use std::collections::HashMap;

use anyhow::{Context as _, bail, ensure};
use serde_json::{Number, Value};
use yaml_rust2::parser::{Event, Parser};
use yaml_rust2::scanner::{Scanner, TScalarStyle, Token, TokenType};
use yaml_rust2::{Yaml, YamlLoader};

/// Maximum nesting depth, with aliases expanded.
const DEPTH_MAX: usize = 64;
/// Budget for the copies that anchors and aliases cause. Ten lines that each repeat the one before ten
/// times would expand to terabytes.
const COPIED_BYTES_MAX: usize = 64 << 20;
/// The memory of one value without its text.
const VALUE_BYTES: usize = 128;

/// The size of a value with its aliases expanded.
#[derive(Clone, Copy, Default)]
struct Extent {
    bytes: usize,
    depth: usize,
}

/// Measures what the loader would build, because that recurses and copies without a limit.
fn check_extent(text: &str) -> anyhow::Result<()> {
    let (mut parser, mut copied) = (Parser::new_from_str(text), 0);
    let mut anchors: HashMap<usize, Extent> = HashMap::new();
    // The lists and maps that have begun, each with its anchor or 0.
    let mut open: Vec<(usize, Extent)> = Vec::new();
    loop {
        let (event, at) = parser.next_token()?;
        let ended = match event {
            Event::StreamEnd => return Ok(()),
            Event::SequenceStart(anchor, _) | Event::MappingStart(anchor, _) => {
                open.push((anchor, Extent { bytes: VALUE_BYTES, depth: 1 }));
                None
            }
            Event::SequenceEnd | Event::MappingEnd => open.pop(),
            Event::Scalar(text, _, anchor, _) => {
                Some((anchor, Extent { bytes: VALUE_BYTES + text.len(), depth: 0 }))
            }
            Event::Alias(anchor) => {
                let extent = anchors.get(&anchor).copied().unwrap_or_default();
                copied += extent.bytes;
                Some((0, extent))
            }
            _ => None,
        };
        let (anchor, extent) = ended.unwrap_or_default();
        if anchor > 0 {
            copied += extent.bytes;
            anchors.insert(anchor, extent);
        }
        if let Some((_, parent)) = open.last_mut() {
            parent.bytes += extent.bytes;
            parent.depth = parent.depth.max(extent.depth + 1);
        }
        let (line, depth) = (at.line(), open.len() + extent.depth);
        ensure!(depth <= DEPTH_MAX, "line {line}: values are nested more than {DEPTH_MAX} deep");
        ensure!(
            copied <= COPIED_BYTES_MAX,
            "line {line}: aliases expand to more than {} MB; use fewer aliases inside anchors",
            COPIED_BYTES_MAX >> 20
        );
    }
}

/// Parses one YAML document.
pub(crate) fn parse(text: &str) -> anyhow::Result<Value> {
    check_extent(text)?;
    // Refuse what YAML would silently change, such as the password 007.
    for Token(at, token) in Scanner::new(text.chars()) {
        if let TokenType::Scalar(TScalarStyle::Plain, word) = token
            && let Yaml::Integer(number) = Yaml::from_str(&word)
        {
            let line = at.line();
            ensure!(number.to_string() == word, "line {line}: write a plain number, or use quotes");
        }
    }
    match &YamlLoader::load_from_str(text)?[..] {
        [document] => to_json(document),
        all => bail!("expected one YAML document, found {}", all.len()),
    }
}

fn to_json(yaml: &Yaml) -> anyhow::Result<Value> {
    Ok(match yaml {
        Yaml::Null => Value::Null,
        Yaml::Boolean(value) => (*value).into(),
        Yaml::Integer(number) => (*number).into(),
        Yaml::Real(text) => match text.parse::<Number>() {
            Ok(number) if number.to_string() == *text => number.into(),
            _ => text.as_str().into(),
        },
        Yaml::String(text) => text.as_str().into(),
        Yaml::Array(items) => items.iter().map(to_json).collect::<Result<_, _>>()?,
        Yaml::Hash(fields) => {
            let field = |(key, value): (&Yaml, &Yaml)| {
                let name = key.as_str().with_context(|| format!("the key {key:?} needs quotes"))?;
                anyhow::Ok((name.to_owned(), to_json(value)?))
            };
            Value::Object(fields.iter().map(field).collect::<Result<_, _>>()?)
        }
        Yaml::Alias(_) | Yaml::BadValue => bail!("a YAML alias or tagged value is not valid"),
    })
}

/// Renders a value as one YAML document.
pub(crate) fn render(value: &Value) -> String {
    let mut text = String::new();
    block(value, 0, &mut text);
    text
}

fn block(value: &Value, indent: usize, text: &mut String) {
    match value {
        Value::Object(fields) if !fields.is_empty() => {
            for (key, value) in fields {
                text.push_str(&format!("{:indent$}{}:", "", scalar(&key.as_str().into())));
                nested(value, indent, text);
            }
        }
        Value::Array(items) if !items.is_empty() => {
            for item in items {
                text.push_str(&format!("{:indent$}-", ""));
                nested(item, indent, text);
            }
        }
        other => text.push_str(&format!("{:indent$}{}\n", "", scalar(other))),
    }
}

fn nested(value: &Value, indent: usize, text: &mut String) {
    let empty = match value {
        Value::Object(fields) => fields.is_empty(),
        Value::Array(items) => items.is_empty(),
        _ => true,
    };
    if empty {
        text.push_str(&format!(" {}\n", scalar(value)));
    } else {
        text.push('\n');
        block(value, indent + 2, text);
    }
}

/// Renders a scalar. Simple words stay unquoted unless a YAML parser could read them as a number,
/// boolean or null.
fn scalar(value: &Value) -> String {
    match value {
        Value::String(word)
            if word.starts_with(|c: char| c.is_ascii_alphabetic())
                && word
                    .chars()
                    .all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-'))
                && !matches!(
                    word.to_ascii_lowercase().as_str(),
                    "true" | "false" | "null" | "yes" | "no" | "on" | "off" | "y" | "n"
                ) =>
        {
            word.clone()
        }
        other => super::escape::yaml(&other.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn rendered_yaml_is_read_back() {
        let words = ["007", "5.0", "a: b", "t/#", "******", "inf", "NaN", "e5", "", "ü\n\"\\\0"];
        let value = json!([{ "words": words, "more": [0, -1, 0.25, true, null, {}, [[]]] }]);
        assert_eq!(parse(&render(&value)).unwrap(), value);
    }

    #[test]
    fn yaml_escapes_every_unprintable_character_and_keeps_its_value() {
        use crate::terminal::escape::is_unprintable;
        let all: String = ('\0'..=char::MAX).filter(|c| is_unprintable(*c)).collect();
        let value = json!({ "a\u{202e}": [all, "ü😀"] });
        let text = render(&value);
        assert!(!text.contains(|c| c != '\n' && is_unprintable(c)), "{text}");
        assert_eq!(parse(&text).unwrap(), value);
    }

    #[test]
    fn ambiguous_yaml_is_refused() {
        for text in ["", "password: 007", "a: 1\na: 2", "a: 1\n---\nb: 2", "1: a", "a: [1"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn nested_json_renders_as_indented_yaml_with_ambiguous_strings_quoted() {
        let value = json!({ "a": { "b": [1, { "c": "on" }], "d": [] }, "e f": "x:y", "g": "word" });
        let expected =
            "a:\n  b:\n    - 1\n    -\n      c: \"on\"\n  d: []\n\"e f\": \"x:y\"\ng: word\n";
        assert_eq!(render(&value), expected);
    }

    #[test]
    fn aliases_work_unless_they_expand_too_much() {
        assert_eq!(parse("a: &x [1]\nb: *x").unwrap(), json!({ "a": [1], "b": [1] }));
        let nested = |lines: usize, repeats: usize| {
            let line =
                |n: usize| format!("- &a{n} [{}]\n", format!("*a{} ,", n - 1).repeat(repeats));
            "- &a0 x\n".to_owned() + &String::from_iter((1..lines).map(line))
        };
        assert!(parse(&nested(4, 10)).is_ok());
        for (text, problem) in [
            (nested(12, 10), "aliases expand"),
            (nested(100, 1), "nested"),
            ("- ".repeat(100_000) + "x", "nested"),
        ] {
            let error = parse(&text).unwrap_err().to_string();
            assert!(error.contains(problem), "{error}");
        }
    }
}
