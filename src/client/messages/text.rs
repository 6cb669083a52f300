//! Defines how durations, ids and bytes are written in JSON.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use quorumd_base::Span;
use serde::de::Error as _;
use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A duration with units as in systemd.time(7), such as `10s`, `250ms`, `1m30s` or `1.5h`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(with = "String"))]
pub struct DurationText(pub Duration);

/// The error for a text that is not a duration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("is not a duration: write it like \"10s\", \"250ms\", \"1m30s\" or \"1h\"")]
pub struct DurationTextError;

impl FromStr for DurationText {
    type Err = DurationTextError;

    fn from_str(text: &str) -> Result<Self, DurationTextError> {
        let span = Span::parse(text).ok_or(DurationTextError)?;
        // Durations are sent as whole milliseconds, and `0s` often has a meaning of its own.
        Ok(Self(Duration::from_millis(span.as_micros().div_ceil(1_000))))
    }
}

impl DurationText {
    /// Like `from_str`, with an error that distinguishes an overflow from invalid text.
    #[doc(hidden)]
    pub fn parse(text: &str) -> Result<Self, String> {
        text.parse().map_err(|error: DurationTextError| match Span::overflows(text) {
            true => "is too long: no duration can exceed 584542 years".to_owned(),
            false => error.to_string(),
        })
    }
}

impl fmt::Display for DurationText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let millis = self.0.as_millis();
        if millis.is_multiple_of(1_000) {
            write!(f, "{}s", millis / 1_000)
        } else {
            write!(f, "{millis}ms")
        }
    }
}

impl Serialize for DurationText {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for DurationText {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        Self::parse(&text).map_err(|error| D::Error::custom(format_args!("\"{text}\" {error}")))
    }
}

/// An id or a hash: 1 to 16 lower-case hexadecimal digits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
// Generated Go puts the pattern in a struct tag, where a comma as in `{1,16}` can end it.
#[cfg_attr(
    feature = "schema",
    schemars(with = "String", extend("pattern" = "^[0-9a-f]+$", "maxLength" = 16))
)]
pub struct HexId(pub u64);

impl FromStr for HexId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        let hex = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
        if text.is_empty() || text.len() > 16 || !text.bytes().all(hex) {
            return Err("is not an id: ids are 1 to 16 lower-case hexadecimal digits");
        }
        let number = u64::from_str_radix(text, 16);
        Ok(Self(number.expect("1 to 16 hexadecimal digits are a 64-bit number")))
    }
}

impl fmt::Display for HexId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.0)
    }
}

impl Serialize for HexId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for HexId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(|error| D::Error::custom(format_args!("\"{text}\" {error}")))
    }
}

/// The identity of a node's data directory: 16 lower-case hexadecimal digits with leading zeros, so
/// that two of them can be compared as text.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(with = "String", extend("pattern" = "^[0-9a-f]{16}$")))]
pub struct Incarnation(pub u64);

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl Serialize for Incarnation {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Incarnation {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        HexId::deserialize(deserializer).map(|id| Self(id.0))
    }
}

/// The name of a key in a list: `{"key": …}`, or `{"key_base64": …}` if it is not valid UTF-8.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(with = "KeyNameSchema"))]
pub struct KeyName(#[serde(with = "key")] pub Bytes);

#[cfg(feature = "schema")]
#[derive(schemars::JsonSchema)]
#[schemars(inline)]
#[expect(dead_code, reason = "only its schema is used")]
struct KeyNameSchema {
    /// The name of the key.
    key: Bytes,
}

/// Defines a module for `#[serde(flatten, with = "…")]`, which keeps bytes in one of two fields.
/// Requests cannot use it, because serde refuses no unknown fields beside `flatten`.
macro_rules! text_or_base64 {
    ($plain:ident, $encoded:ident, $bytes:ty, $read:ident) => {
        pub(super) mod $plain {
            use bytes::Bytes;
            use serde::ser::SerializeMap;
            use serde::{Deserialize, Deserializer, Serializer};

            pub fn serialize<S: Serializer>(bytes: &$bytes, to: S) -> Result<S::Ok, S::Error> {
                let mut map = to.serialize_map(None)?;
                if let Some(bytes) = Option::<&Bytes>::from(bytes) {
                    super::entry(&mut map, stringify!($plain), stringify!($encoded), bytes)?;
                }
                map.end()
            }

            pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<$bytes, D::Error> {
                #[derive(Deserialize)]
                struct Fields {
                    $plain: Option<String>,
                    $encoded: Option<String>,
                }
                let Fields { $plain, $encoded } = Fields::deserialize(from)?;
                super::$read($plain, $encoded, stringify!($plain)).map_err(serde::de::Error::custom)
            }
        }
    };
}

text_or_base64!(key, key_base64, Bytes, required);
text_or_base64!(name, name_base64, Bytes, required);
text_or_base64!(value, value_base64, Option<Bytes>, optional);

/// Writes bytes as text in the field `plain` if they are valid UTF-8, otherwise as base64 in the
/// field `encoded`.
pub(super) fn entry<M: SerializeMap>(
    map: &mut M,
    plain: &'static str,
    encoded: &'static str,
    bytes: &[u8],
) -> Result<(), M::Error> {
    match std::str::from_utf8(bytes) {
        Ok(text) => map.serialize_entry(plain, text),
        Err(_) => map.serialize_entry(encoded, &STANDARD.encode(bytes)),
    }
}

/// Reads bytes that [`entry`] wrote. Returns `None` if both fields are absent. `name` is the name
/// of the field for text, for error messages.
pub(super) fn optional(
    plain: Option<String>,
    encoded: Option<String>,
    name: &str,
) -> Result<Option<Bytes>, String> {
    match (plain, encoded) {
        (Some(_), Some(_)) => Err(format!("has both \"{name}\" and \"{name}_base64\"")),
        (Some(text), None) => Ok(Some(Bytes::from(text))),
        (None, Some(text)) => match STANDARD.decode(&text) {
            Ok(bytes) => Ok(Some(Bytes::from(bytes))),
            Err(_) => Err(format!("\"{name}_base64\" is not base64 with padding (RFC 4648)")),
        },
        (None, None) => Ok(None),
    }
}

/// Reads bytes that [`entry`] wrote. Fails if both fields are absent.
pub(super) fn required(
    plain: Option<String>,
    encoded: Option<String>,
    name: &str,
) -> Result<Bytes, String> {
    optional(plain, encoded, name)?
        .ok_or_else(|| format!("missing field \"{name}\" or \"{name}_base64\""))
}

#[cfg(test)]
mod tests {
    use super::{DurationText, HexId, KeyName, optional};
    use bytes::Bytes;
    use std::time::Duration;

    #[test]
    fn durations_are_shown_in_the_longer_unit_that_divides_them() {
        let shown = |millis| DurationText(Duration::from_millis(millis)).to_string();
        assert_eq!((shown(90_000), shown(1_500)), ("90s".to_owned(), "1500ms".to_owned()));
        assert_eq!("1h 30min".parse(), Ok(DurationText(Duration::from_secs(5_400))));
    }

    #[test]
    fn ids_are_short_lower_case_hexadecimal() {
        for (text, number) in [("0", 0), ("1f", 31), ("ffffffffffffffff", u64::MAX)] {
            assert_eq!(text.parse::<HexId>(), Ok(HexId(number)));
        }
        assert_eq!(HexId(31).to_string(), "1f");
        for text in ["", "1F", "0x1", "g", "+1", "00000000000000001"] {
            assert!(text.parse::<HexId>().is_err(), "{text:?} was accepted as an id");
        }
    }

    #[test]
    fn bytes_are_text_when_they_can_be_and_base64_otherwise() {
        let text = KeyName(Bytes::from_static(b"a\"b"));
        assert_eq!(serde_json::to_string(&text).unwrap(), r#"{"key":"a\"b"}"#);
        let binary = KeyName(Bytes::from_static(b"\xff\x00"));
        let json = serde_json::to_string(&binary).unwrap();
        assert_eq!(json, r#"{"key_base64":"/wA="}"#);
        assert_eq!(serde_json::from_str::<KeyName>(&json).unwrap(), binary);
        let both = optional(Some("a".into()), Some("YQ==".into()), "key").unwrap_err();
        assert!(both.contains("both"), "{both}");
        assert!(optional(None, Some("YQ".into()), "key").is_err(), "padding is required");
    }
}
