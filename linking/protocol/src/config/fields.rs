//! Reads typed fields from a JSON object and collects all violations (docs/linking.md, R-1).

use super::{ByteSize, DurationOrInfinity, Span, ValidationError};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use std::ops::RangeInclusive;
use std::sync::LazyLock;

/// Maximum number of violations that are collected for one link.
const ERRORS_MAX: usize = 100;

/// A reader for one JSON object of the configuration. Each read registers the field as known;
/// `report_unknown` reports the remaining ones.
pub(super) struct Fields<'v, 'e> {
    object: &'v Map<String, Value>,
    path: Vec<String>,
    known: Vec<&'static str>,
    errors: &'e mut Vec<ValidationError>,
}

impl<'v, 'e> Fields<'v, 'e> {
    pub(super) fn root(
        object: &'v Map<String, Value>,
        errors: &'e mut Vec<ValidationError>,
    ) -> Self {
        Fields { object, path: Vec::new(), known: Vec::new(), errors }
    }

    /// The raw value; `null` counts as absent.
    pub(super) fn value(&mut self, name: &'static str) -> Option<&'v Value> {
        self.known.push(name);
        self.object.get(name).filter(|value| !value.is_null())
    }

    fn record(&mut self, error: ValidationError) {
        if self.errors.len() < ERRORS_MAX {
            self.errors.push(error);
        }
    }

    /// Records a violation at a field.
    pub(super) fn fail(&mut self, name: &'static str, error: ValidationError) {
        let mut path = self.path.clone();
        path.push(name.to_owned());
        self.record(error.at(&path));
    }

    /// Records a violation that is shown without a path (C-2).
    pub(super) fn fail_without_path(&mut self, error: ValidationError) {
        self.record(error);
    }

    fn reason<T>(&mut self, name: &'static str, reason: impl Into<Value>) -> Option<T> {
        self.fail(name, ValidationError::reason(reason));
        None
    }

    pub(super) fn required(&mut self, name: &'static str) {
        self.fail(name, ValidationError::reason("required_field"));
    }

    /// Reads a string. A number is converted to its decimal text.
    pub(super) fn text(&mut self, name: &'static str) -> Option<String> {
        let value = self.value(name)?;
        match scalar_text(value) {
            Some(text) => Some(text),
            None => self.reason(name, json!({ "expected": "string()" })),
        }
    }

    /// Like [`Fields::text`], but an empty string counts as absent.
    pub(super) fn text_not_empty(&mut self, name: &'static str) -> Option<String> {
        self.text(name).filter(|text| !text.is_empty())
    }

    pub(super) fn flag(&mut self, name: &'static str) -> Option<bool> {
        match self.value(name)? {
            Value::Bool(flag) => Some(*flag),
            Value::String(text) if text == "true" => Some(true),
            Value::String(text) if text == "false" => Some(false),
            _ => self.reason(name, "Unable to parse boolean value"),
        }
    }

    pub(super) fn integer(
        &mut self,
        name: &'static str,
        range: RangeInclusive<u64>,
        expected: &str,
    ) -> Option<u64> {
        let number = match self.value(name)? {
            Value::Number(number) => number.as_u64(),
            Value::String(text) => text.trim().parse().ok(),
            _ => None,
        };
        match number {
            Some(number) if range.contains(&number) => Some(number),
            _ => self.reason(name, json!({ "expected": expected })),
        }
    }

    pub(super) fn int32(
        &mut self,
        name: &'static str,
        range: RangeInclusive<u32>,
        expected: &str,
    ) -> Option<u32> {
        let wide = u64::from(*range.start())..=u64::from(*range.end());
        self.integer(name, wide, expected).and_then(|number| u32::try_from(number).ok())
    }

    pub(super) fn span(&mut self, name: &'static str) -> Option<Span> {
        self.parsed(name, Span::parse, "Not a valid duration")
    }

    pub(super) fn span_or_infinity(&mut self, name: &'static str) -> Option<DurationOrInfinity> {
        self.parsed(name, DurationOrInfinity::parse, "Not a valid duration")
    }

    pub(super) fn size(&mut self, name: &'static str) -> Option<ByteSize> {
        self.parsed(name, ByteSize::parse, "Not a valid size")
    }

    pub(super) fn size_or_infinity(&mut self, name: &'static str) -> Option<ByteSize> {
        self.parsed(name, ByteSize::parse_limit, "Not a valid size")
    }

    fn parsed<T>(
        &mut self,
        name: &'static str,
        parse: impl Fn(&str) -> Option<T>,
        reason: &str,
    ) -> Option<T> {
        let value = self.value(name)?;
        match scalar_text(value).as_deref().and_then(parse) {
            Some(parsed) => Some(parsed),
            None => self.reason(name, reason),
        }
    }

    /// Reads a string with `parse`. If that fails, records an error with `advice`.
    pub(super) fn advised<T>(
        &mut self,
        name: &'static str,
        parse: impl Fn(&str) -> Option<T>,
        advice: &str,
    ) -> Option<T> {
        let parsed = scalar_text(self.value(name)?).as_deref().and_then(parse);
        if parsed.is_none() {
            self.fail(name, ValidationError::advised(&format!("invalid_{name}"), advice));
        }
        parsed
    }

    /// Reads an enum variant by its name.
    pub(super) fn choice<T: DeserializeOwned>(&mut self, name: &'static str) -> Option<T> {
        let value = self.value(name)?;
        let found = T::deserialize(value).ok().filter(|_| value.is_string());
        found.or_else(|| self.reason(name, "not_a_enum_symbol"))
    }

    /// Like [`Fields::choice`], but the error lists the accepted words.
    pub(super) fn word<T: Copy>(&mut self, name: &'static str, words: &[(&str, T)]) -> Option<T> {
        let text = scalar_text(self.value(name)?);
        match words.iter().find(|(word, _)| Some(*word) == text.as_deref()) {
            Some((_, meaning)) => Some(*meaning),
            None => {
                let words: Vec<&str> = words.iter().map(|(word, _)| *word).collect();
                self.reason(name, json!({ "expected": words.join(" | ") }))
            }
        }
    }

    /// Reads an array of strings.
    pub(super) fn texts(&mut self, name: &'static str) -> Option<Vec<String>> {
        let value = self.value(name)?;
        let Value::Array(elements) = value else {
            let error = json!({ "expected_data_type": "array", "got": kind(value) });
            self.fail(name, ValidationError::new(error));
            return None;
        };
        let texts: Option<Vec<String>> = elements.iter().map(scalar_text).collect();
        if texts.is_none() {
            return self.reason(name, json!({ "expected": "string()" }));
        }
        texts
    }

    /// Reads a nested object with `read`, and reports its unknown fields under its own path.
    pub(super) fn object<T>(
        &mut self,
        name: &'static str,
        read: impl FnOnce(&mut Fields<'v, '_>) -> T,
    ) -> Option<T> {
        let value = self.value(name)?;
        self.nested(value, [name.to_owned()], read)
    }

    /// Like [`Fields::object`], but an absent object is treated as an empty one.
    pub(super) fn section<T>(
        &mut self,
        name: &'static str,
        read: impl FnOnce(&mut Fields<'v, '_>) -> Option<T>,
    ) -> Option<T> {
        static EMPTY: LazyLock<Value> = LazyLock::new(|| json!({}));
        let value = self.value(name).unwrap_or(&EMPTY);
        self.nested(value, [name.to_owned()], read)?
    }

    /// Reads an array of up to `most` objects. Error paths number the elements from 1.
    pub(super) fn objects<T>(
        &mut self,
        name: &'static str,
        most: usize,
        read: impl Fn(&mut Fields<'v, '_>) -> T,
    ) -> Vec<T> {
        let Some(value) = self.value(name) else { return Vec::new() };
        let Some(elements) = value.as_array().filter(|all| all.len() <= most) else {
            let advice = format!("Use a list of at most {most} objects.");
            self.fail(name, ValidationError::advised("invalid_list", &advice));
            return Vec::new();
        };
        let nested = |(position, element): (usize, _)| {
            self.nested(element, [name.to_owned(), position.to_string()], &read)
        };
        (1..).zip(elements).filter_map(nested).collect()
    }

    fn nested<T>(
        &mut self,
        value: &'v Value,
        steps: impl IntoIterator<Item = String>,
        read: impl FnOnce(&mut Fields<'v, '_>) -> T,
    ) -> Option<T> {
        let path: Vec<_> = self.path.iter().cloned().chain(steps).collect();
        let Value::Object(object) = value else {
            self.record(ValidationError::reason("bad_value_for_struct").at(&path));
            return None;
        };
        let mut inner = Fields { object, path, known: Vec::new(), errors: self.errors };
        let result = read(&mut inner);
        inner.report_unknown(&[]);
        Some(result)
    }

    /// Reports all fields that were never read as unknown, except those in `ignored`.
    pub(super) fn report_unknown(&mut self, ignored: &[&str]) {
        let mut unknown: Vec<&str> = self
            .object
            .keys()
            .map(String::as_str)
            .filter(|key| !self.known.contains(key) && !ignored.contains(key))
            .collect();
        if unknown.is_empty() {
            return;
        }
        unknown.sort_unstable();
        let mut unmatched: Vec<&str> =
            self.known.iter().copied().filter(|name| !self.object.contains_key(*name)).collect();
        unmatched.sort_unstable();
        unmatched.dedup();
        let error = ValidationError::new(json!({
            "reason": "unknown_fields",
            "unknown": crate::reason::bounded(&unknown.join(",")),
            "unmatched": unmatched.join(","),
        }));
        self.record(error.at(&self.path));
    }
}

fn scalar_text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        _ => None,
    }
}

fn kind(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}
