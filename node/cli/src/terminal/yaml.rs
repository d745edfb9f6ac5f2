//! Converts between JSON values and YAML. Strings and keys are written with the quotes of JSON,
//! which is valid YAML.

use anyhow::{Context as _, bail, ensure};
use serde_json::{Number, Value};
use yaml_rust2::scanner::{Scanner, TScalarStyle, Token, TokenType};
use yaml_rust2::{Yaml, YamlLoader};

/// Parses one YAML document.
pub(crate) fn parse(text: &str) -> anyhow::Result<Value> {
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
}
