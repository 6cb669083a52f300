//! Writes a response as YAML, with the fields of its JSON.
//!
//! All texts are quoted. `serde_yaml` would leave `no` and `12:30` bare, which readers of YAML 1.1,
//! such as Ansible, take for a boolean and a number.

use quorumd_support::os::is_invisible;
use serde::Serialize;
use serde_json::Value;

/// Returns one document. It begins with `---`, so that several can follow each other.
pub(super) fn document(response: &impl Serialize) -> serde_json::Result<String> {
    let value = serde_json::to_value(response)?;
    Ok(format!("---\n{}", block(&value).map_or_else(|| scalar(&value), |lines| lines.join("\n"))))
}

/// Returns the lines of a list or a map. `None` for an empty one, and for other values.
fn block(value: &Value) -> Option<Vec<String>> {
    let mut lines = Vec::new();
    for item in value.as_array().into_iter().flatten() {
        let item = block(item).unwrap_or_else(|| vec![scalar(item)]);
        let marks = std::iter::once('-').chain(std::iter::repeat(' '));
        lines.extend(marks.zip(item).map(|(mark, line)| format!("{mark} {line}")));
    }
    for (name, field) in value.as_object().into_iter().flatten() {
        let name = if is_plain(name) { name.clone() } else { quoted(name) };
        match block(field) {
            Some(inner) => {
                lines.push(format!("{name}:"));
                lines.extend(inner.iter().map(|line| format!("  {line}")));
            }
            None => lines.push(format!("{name}: {}", scalar(field))),
        }
    }
    (!lines.is_empty()).then_some(lines)
}

fn is_plain(name: &str) -> bool {
    name.starts_with(|first: char| first.is_ascii_lowercase())
        && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'))
        && !matches!(name, "y" | "n" | "yes" | "no" | "on" | "off" | "true" | "false" | "null")
}

fn scalar(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), quoted)
}

pub(super) fn quoted(text: &str) -> String {
    let mut quoted = String::from('"');
    for character in text.chars() {
        let is_hidden = character.is_control()
            || matches!(character, '\u{2028}' | '\u{2029}' | '\u{fffe}' | '\u{ffff}')
            || is_invisible(quoted.chars().next_back(), character);
        match character {
            '"' | '\\' | '\n' | '\r' | '\t' => quoted.extend(character.escape_default()),
            _ if is_hidden => quoted.push_str(&format!("\\U{:08x}", u32::from(character))),
            _ => quoted.push(character),
        }
    }
    quoted + "\""
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::document;

    #[test]
    fn texts_stay_texts() {
        let response = json!({"a": [{"b": "no", "c": []}, [1, null]], "on": {}});
        let yaml = "---\na:\n  - b: \"no\"\n    c: []\n  - - 1\n    - null\n\"on\": {}";
        assert_eq!(document(&response).unwrap(), yaml);
        let odd = json!({"a: b": "\"\\\n\0\x1b \u{85}\u{2028} \u{202e}\u{e0041}\u{ffff} #"});
        let yaml = document(&odd).unwrap();
        assert!(yaml.is_ascii(), "{yaml}");
        assert_eq!(serde_yaml::from_str::<Value>(&yaml).unwrap(), odd);
    }
}
