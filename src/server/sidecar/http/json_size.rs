//! Refuses JSON with more items than any request needs, before it is parsed.
//!
//! The size of the text is no bound: parsed, the three bytes of `{},` can take hundreds.

use serde::de::DeserializeOwned;

/// Maximum number of objects and lists. The largest request is a transaction, with one object for
/// each of 1,000 comparisons, and two for each of 2,000 operations.
pub const CONTAINERS_MAX: usize = 5_120;
/// Maximum number of their items. A user can have 65,536 groups.
pub const ITEMS_MAX: usize = 70_000;

/// Why a text is refused.
#[derive(Debug)]
pub enum JsonError {
    Invalid(serde_json::Error),
    TooManyItems,
}

/// Parses a request.
pub fn parse<T: DeserializeOwned>(text: &[u8]) -> Result<T, JsonError> {
    let Some(end) = first_excess(text) else {
        return serde_json::from_slice(text).map_err(JsonError::Invalid);
    };

    // An earlier error tells the caller more.
    match serde_json::from_slice::<T>(&text[..=end]) {
        Err(error) if !error.is_eof() => Err(JsonError::Invalid(error)),
        _ => Err(JsonError::TooManyItems),
    }
}

/// Returns the position of the first byte that exceeds a limit.
fn first_excess(text: &[u8]) -> Option<usize> {
    if text.len() <= CONTAINERS_MAX {
        return None;
    }

    let mut containers = 0;
    let mut items = 0;
    let mut is_in_string = false;
    let mut is_escaped = false;
    text.iter().position(|byte| {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'"' => is_in_string = !is_in_string,
            _ if is_in_string => is_escaped = *byte == b'\\',
            b'{' | b'[' => containers += 1,
            b',' => items += 1,
            _ => {}
        }
        containers > CONTAINERS_MAX || items > ITEMS_MAX
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::{CONTAINERS_MAX, ITEMS_MAX, JsonError, parse};

    #[test]
    fn items_count_only_outside_of_strings() {
        let read = |value: Value| parse::<Value>(value.to_string().as_bytes());
        for items in [vec![json!({}); CONTAINERS_MAX], vec![json!(0); ITEMS_MAX + 1]] {
            let list = json!(["\\", "\"", items]);
            assert!(read(json!({"value": list.to_string()})).is_ok());
            assert!(matches!(read(list), Err(JsonError::TooManyItems)));
        }
    }
}
