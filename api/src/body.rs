//! Extracts request bodies: size-limited JSON, validated against the target type, with the path of
//! each invalid field in the error. A redacted copy of the body is attached to the request for the
//! audit log.

use std::any::TypeId;
use std::future::Future;
use std::pin::Pin;

use actix_web::dev::Payload;
use actix_web::{FromRequest, HttpMessage, HttpRequest, web};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::audit::AuditBody;
use crate::error::ApiError;
use crate::faults::faults;
use crate::shared::Shared;

/// A validated request body. It must be a JSON object, unless `T` is `Value`.
#[derive(Debug)]
pub(crate) struct Body<T>(pub(crate) T);

/// A validated request body that is a JSON array of objects.
#[derive(Debug)]
pub(crate) struct Rows<T>(pub(crate) Vec<T>);

type Extracted<T> = Pin<Box<dyn Future<Output = Result<T, ApiError>>>>;

impl<T: DeserializeOwned + 'static> FromRequest for Body<T> {
    type Error = ApiError;
    type Future = Extracted<Self>;

    fn from_request(request: &HttpRequest, payload: &mut Payload) -> Self::Future {
        let reading = read(request, payload);
        Box::pin(async move {
            let value = reading.await?;
            if TypeId::of::<T>() != TypeId::of::<Value>() {
                must_be_object("The body", &value)?;
            }
            checked(value).map(Self)
        })
    }
}

impl<T: DeserializeOwned + 'static> FromRequest for Rows<T> {
    type Error = ApiError;
    type Future = Extracted<Self>;

    fn from_request(request: &HttpRequest, payload: &mut Payload) -> Self::Future {
        let reading = read(request, payload);
        Box::pin(async move { rows(reading.await?).map(Self) })
    }
}

/// Deserializes a JSON array of objects.
///
/// # Errors
/// As [`checked`].
pub(crate) fn rows<T: DeserializeOwned>(value: Value) -> Result<Vec<T>, ApiError> {
    for (index, row) in value.as_array().into_iter().flatten().enumerate() {
        must_be_object(&format!("Field [{index}]"), row)?;
    }
    checked(value)
}

fn read(request: &HttpRequest, payload: &mut Payload) -> Extracted<Value> {
    let bytes = match is_json(request) {
        true => Ok(web::Bytes::from_request(request, payload)),
        false => Err(unsupported()),
    };
    let request = request.clone();
    Box::pin(async move {
        let bytes = bytes?.await.map_err(|error| too_large_or_broken(&error))?;
        let values = count_values(&bytes);
        check_values(&request, values)?;
        let value: Value = serde_json::from_slice(&bytes).map_err(|error| {
            ApiError::bad_request(format!("The body is not valid JSON: {error}"))
        })?;
        request.extensions_mut().insert(AuditBody::of_sized(&value, bytes.len(), values));
        Ok(value)
    })
}

/// An upper bound for the number of values in a JSON text, found without allocating.
pub(crate) fn count_values(json: &[u8]) -> usize {
    let (mut count, mut is_quoted, mut bytes) = (1, false, json.iter());
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_quoted = !is_quoted,
            b'\\' => _ = bytes.next(),
            b',' | b'[' | b'{' if !is_quoted => count += 1,
            _ => {}
        }
    }
    count
}

/// Checks that the node has the memory to parse a body. A value of two bytes takes a hundred there.
///
/// # Errors
/// 413 if the body has too many values.
pub(crate) fn check_values(request: &HttpRequest, values: usize) -> Result<(), ApiError> {
    match request.app_data::<web::Data<Shared>>().map(|shared| shared.config.body_values_max) {
        Some(most) if values > most => Err(ApiError::new(
            413,
            "PAYLOAD_TOO_LARGE",
            format!(
                "The body has about {values} values, and this node's `limits.memory_bytes` allows \
                 {most} in one request. Send fewer at a time."
            ),
        )),
        _ => Ok(()),
    }
}

/// Rejects an array. Derived `Deserialize` implementations would accept one as a struct's fields in
/// order.
fn must_be_object(place: &str, value: &Value) -> Result<(), ApiError> {
    match value.is_array() {
        true => Err(ApiError::bad_request(format!("{place}: expected an object, not a list"))),
        false => Ok(()),
    }
}

/// As in EMQX, a request without a content type counts as JSON.
fn is_json(request: &HttpRequest) -> bool {
    let kind = request.content_type();
    kind.is_empty() || kind == "application/json" || kind.ends_with("+json")
}

fn unsupported() -> ApiError {
    ApiError::new(415, "UNSUPPORTED_MEDIA_TYPE", "content-type: application/json is required")
}

pub(crate) fn too_large_or_broken(error: &actix_web::Error) -> ApiError {
    match error.as_response_error().status_code().as_u16() {
        413 => ApiError::new(
            413,
            "PAYLOAD_TOO_LARGE",
            "The body is larger than `dashboard.max_body_size` allows (default: 1 MiB)",
        ),
        _ => ApiError::bad_request(format!("The body cannot be read: {error}")),
    }
}

/// Deserializes a JSON request body as a `T`.
///
/// # Errors
/// 400 with the path of each invalid field.
pub(crate) fn checked<T: DeserializeOwned>(value: Value) -> Result<T, ApiError> {
    T::deserialize(&value).map_err(|_| ApiError::bad_request(faults::<T>(value).join("; ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_counted_outside_strings_only() {
        assert_eq!(count_values(br#"{"a": [1, 2, 3], "b": "x"}"#), 6);
        assert_eq!(count_values(br#"["[1,2,\",3]\\", 4]"#), 3);
    }
}
