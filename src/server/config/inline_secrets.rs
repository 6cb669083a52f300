//! Refuses a file that has a secret in place of a path, a name or any other value.
//!
//! This comes before all other checks, whose messages repeat values and the paths made from them.

use quorumd_support::secrets::has_secret;
use quorumd_support::yaml::{Node, Report, Value};

/// Reports each secret in the tree by the keys that lead to it. `path` has those above `node`.
pub(super) fn refuse(node: &Node, path: &str, report: &mut Report) {
    match &node.value {
        Value::Text(text) if has_secret(text) => {
            let place = if path.is_empty() { "the file".to_owned() } else { format!("`{path}`") };
            let message = format!(
                "{place} contains what looks like a secret or a join token: put that into a file \
                 or a pipe, and give its path"
            );
            report.errors.push((node.at, message));
        }
        Value::List(items) => items.iter().for_each(|item| refuse(item, path, report)),
        Value::Map(pairs) => {
            for (key, value) in pairs {
                refuse(key, path, report);
                let name = key.text().filter(|name| !has_secret(name)).unwrap_or("…");
                let separator = if path.is_empty() { "" } else { "." };
                refuse(value, &format!("{path}{separator}{}", name.escape_debug()), report);
            }
        }
        _ => {}
    }
}
