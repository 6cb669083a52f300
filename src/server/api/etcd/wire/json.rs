//! Converts the messages of etcd's API to JSON and back, as etcd's gateway does.
//!
//! Numbers of 64 bits are strings, bytes are base64, and fields with the value zero or empty are
//! left out. A reader also accepts plain numbers, names in camel case, and unknown fields.
//!
//! Fields are written in etcd's order, on which scripts with `grep` rely. `Value` sorts them.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response, StatusCode};
use http_body_util::Full;
use serde_json::Value;
use tonic::body::Body;

/// A value that can stand in a field.
pub(crate) trait Json: Default {
    /// Returns true if a field with this value is left out.
    fn is_absent(&self) -> bool;

    fn write(&self, text: &mut String);

    /// Returns about how many bytes `write` adds: no fewer, except for escapes in strings.
    fn text_bytes(&self) -> usize;

    fn read(value: &Value) -> Result<Self, String>;
}

pub(crate) fn json_response(status: StatusCode, text: Bytes) -> Response<Body> {
    let mut response = Response::new(Body::new(Full::new(text)));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// Adds a field to the open object at the end of `text`, unless it is left out.
pub(super) fn put<T: Json>(text: &mut String, name: &str, field: &T) {
    if !field.is_absent() {
        begin_field(text, name);
        field.write(text);
    }
}

/// Returns about how many bytes [`put`] adds.
pub(super) fn field_bytes<T: Json>(name: &str, field: &T) -> usize {
    if field.is_absent() { 0 } else { r#","":"#.len() + name.len() + field.text_bytes() }
}

fn begin_field(text: &mut String, name: &str) {
    let comma = if text.ends_with('{') { "" } else { "," };
    text.extend([comma, "\"", plain(name), "\":"]);
}

/// A field with a number, or several, that each stand for a name.
pub(super) trait Named: Sized {
    fn write_names(&self, names: &[&str]) -> Value;

    fn read_names(value: &Value, names: &[&str]) -> Result<Self, String>;
}

/// Adds such a field, unless it is left out.
pub(super) fn put_name<T: Named + Default + PartialEq>(
    text: &mut String,
    name: &str,
    field: &T,
    names: &[&str],
) {
    if *field != T::default() {
        begin_field(text, name);
        text.push_str(&field.write_names(names).to_string());
    }
}

impl Named for i32 {
    fn write_names(&self, names: &[&str]) -> Value {
        let found = usize::try_from(*self).ok().and_then(|number| names.get(number));
        found.map_or(Value::from(*self), |name| Value::from(*name))
    }

    fn read_names(value: &Value, names: &[&str]) -> Result<Self, String> {
        let found = match value {
            Value::String(text) => names.iter().position(|name| name == text),
            number => number.as_u64().and_then(|number| usize::try_from(number).ok()),
        };
        let found = found.filter(|found| *found < names.len());
        let found = found.and_then(|found| i32::try_from(found).ok());
        found.ok_or_else(|| format!("{value} is not one of {}", names.join(", ")))
    }
}

impl Named for Vec<i32> {
    fn write_names(&self, names: &[&str]) -> Value {
        self.iter().map(|number| number.write_names(names)).collect()
    }

    fn read_names(value: &Value, names: &[&str]) -> Result<Self, String> {
        let list = value.as_array().ok_or("must be a list")?;
        list.iter().map(|value| i32::read_names(value, names)).collect()
    }
}

/// Returns true if `given` is the name of the field, in etcd's form or in camel case.
pub(super) fn is_named(given: &str, name: &str) -> bool {
    let letters = |text: &str| -> Vec<u8> {
        text.bytes().filter(|byte| *byte != b'_').map(|byte| byte.to_ascii_lowercase()).collect()
    };
    letters(given) == letters(plain(name))
}

/// Returns the name of a field whose name is a keyword of Rust.
fn plain(name: &str) -> &str {
    name.trim_start_matches("r#")
}

impl<T: Json> Json for Option<T> {
    fn text_bytes(&self) -> usize {
        self.as_ref().map_or(0, T::text_bytes)
    }

    fn is_absent(&self) -> bool {
        self.is_none()
    }

    fn write(&self, text: &mut String) {
        match self {
            Some(value) => value.write(text),
            None => text.push_str("null"),
        }
    }

    fn read(value: &Value) -> Result<Self, String> {
        T::read(value).map(Some)
    }
}

impl<T: Json> Json for Vec<T> {
    fn text_bytes(&self) -> usize {
        2 + self.iter().map(|item| item.text_bytes() + 1).sum::<usize>()
    }

    fn is_absent(&self) -> bool {
        self.is_empty()
    }

    fn write(&self, text: &mut String) {
        text.push('[');
        for (at, item) in self.iter().enumerate() {
            if at > 0 {
                text.push(',');
            }
            item.write(text);
        }
        text.push(']');
    }

    fn read(value: &Value) -> Result<Self, String> {
        value.as_array().ok_or("must be a list")?.iter().map(T::read).collect()
    }
}

impl Json for Bytes {
    fn text_bytes(&self) -> usize {
        2 + self.len().div_ceil(3) * 4
    }

    fn is_absent(&self) -> bool {
        self.is_empty()
    }

    fn write(&self, text: &mut String) {
        text.push('"');
        STANDARD.encode_string(self, text);
        text.push('"');
    }

    fn read(value: &Value) -> Result<Self, String> {
        let decoded = value.as_str().and_then(|text| STANDARD.decode(text).ok());
        decoded.map(Bytes::from).ok_or_else(|| "must be in base64".to_owned())
    }
}

impl Json for String {
    fn text_bytes(&self) -> usize {
        2 + self.len()
    }

    fn is_absent(&self) -> bool {
        self.is_empty()
    }

    fn write(&self, text: &mut String) {
        text.push_str(&Value::from(self.as_str()).to_string());
    }

    fn read(value: &Value) -> Result<Self, String> {
        value.as_str().map(str::to_owned).ok_or_else(|| "must be a string".to_owned())
    }
}

impl Json for bool {
    fn text_bytes(&self) -> usize {
        "false".len()
    }

    fn is_absent(&self) -> bool {
        !self
    }

    fn write(&self, text: &mut String) {
        text.push_str(if *self { "true" } else { "false" });
    }

    fn read(value: &Value) -> Result<Self, String> {
        value.as_bool().ok_or_else(|| "must be true or false".to_owned())
    }
}

macro_rules! integers {
    ($($type:ty: $quote:literal;)*) => {$(
        impl Json for $type {
            fn text_bytes(&self) -> usize {
                // The quotes, and the digits or the longest negative number.
                2 + self.checked_ilog10().map_or(20, |exponent| exponent as usize + 1)
            }

            fn is_absent(&self) -> bool {
                *self == 0
            }

            fn write(&self, text: &mut String) {
                text.extend([$quote, self.to_string().as_str(), $quote]);
            }

            fn read(value: &Value) -> Result<Self, String> {
                let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
                text.parse().map_err(|_| "must be an integer".to_owned())
            }
        }
    )*};
}

integers! {
    i64: "\"";
    u32: "";
    u64: "\"";
}
