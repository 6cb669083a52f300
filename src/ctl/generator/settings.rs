//! Parses unit files (systemd.syntax(7)), and derives which units their settings require.

#![deny(clippy::disallowed_types, clippy::disallowed_methods)]

use super::names::{expand, mounts_for, stem, unescape, unit_type};

/// Settings with one path, whose mounts systemd requires implicitly.
const PATHS: [&str; 4] = ["RootDirectory", "RootImage", "What", "WorkingDirectory"];
/// Settings that do the same for a list of paths below a fixed directory.
const DIRECTORIES: [(&str, &str); 3] =
    [("CacheDirectory", "%C"), ("LogsDirectory", "%L"), ("StateDirectory", "%S")];

/// Keys and values, in the order in which systemd reads them. No key that matters here has two
/// meanings, so sections are ignored.
#[derive(Debug, Default)]
pub(super) struct Settings(Vec<(String, String)>);

impl Settings {
    /// Appends the settings of a unit file or a drop-in.
    pub(super) fn read(&mut self, text: &str) {
        let lines = text.lines().filter(|line| !line.trim_start().starts_with(['#', ';']));
        let mut joined = String::new();

        // The empty line ends a continuation at the end of the file.
        for line in lines.chain([""]) {
            joined.push_str(line);
            let backslashes = line.len() - line.trim_end_matches('\\').len();
            if backslashes % 2 == 1 {
                joined.pop();
                joined.push(' ');
                continue;
            }

            if let Some((key, value)) = joined.split_once('=') {
                self.push(key.trim(), value.trim());
            }
            joined.clear();
        }
    }

    pub(super) fn push(&mut self, key: &str, value: &str) {
        self.0.push((key.to_owned(), value.to_owned()));
    }

    /// Returns the values of the settings that have one of these keys.
    pub(super) fn values(&self, keys: &[&str]) -> Vec<&str> {
        let entries = self.0.iter().filter(|(key, _)| keys.contains(&key.as_str()));
        entries.map(|(_, value)| value.as_str()).collect()
    }

    pub(super) fn has(&self, key: &str) -> bool {
        !self.values(&[key]).is_empty()
    }

    /// Returns the commands of a setting such as `ExecStop`. An empty value resets the list.
    pub(super) fn commands(&self, key: &str) -> Vec<&str> {
        let values = self.values(&[key]);
        let current = values.rsplit(|value| value.is_empty()).next().unwrap_or_default();
        current.iter().copied().flat_map(split_commands).collect()
    }

    /// Returns the units that `unit` requires if it has these settings. Most of the mounts among
    /// them do not exist.
    pub(super) fn requirements(&self, unit: &str) -> Vec<String> {
        let lists = self.values(&["BindsTo", "Requires"]);
        let named = lists.into_iter().flat_map(str::split_ascii_whitespace);
        let mut required: Vec<String> = named.map(|name| expand(name, unit)).collect();

        for path in self.required_paths() {
            required.extend(mounts_for(&expand(&path, unit)));
        }

        // A mount requires the mounts above it.
        if matches!(unit_type(unit), "automount" | "mount") {
            let mut parents = mounts_for(&format!("/{}", unescape(stem(unit))));
            parents.pop();
            required.extend(parents);
        }
        required
    }

    fn required_paths(&self) -> Vec<String> {
        let lists = self.values(&["RequiresMountsFor"]);
        let mut paths: Vec<String> = lists.into_iter().flat_map(words).collect();

        // The last value counts. `//server/share` is not a local path.
        for key in PATHS {
            let path = self.values(&[key]).pop().filter(|path| !path.starts_with("//"));
            paths.extend(path.map(str::to_owned));
        }

        // An empty value resets these lists, unlike those of dependencies.
        for (key, parent) in DIRECTORIES {
            let lists = self.values(&[key]).into_iter().rev().take_while(|list| !list.is_empty());
            for word in lists.flat_map(words) {
                let directory = word.split(':').next().unwrap_or_default();
                paths.push(format!("{parent}/{directory}"));
            }
        }
        paths
    }
}

/// Splits a value at each semicolon that is a word of its own, and neither quoted nor escaped.
fn split_commands(value: &str) -> Vec<&str> {
    let mut commands = Vec::new();
    let mut command_at = 0;
    let mut word_at = 0;
    let mut quote = None;
    let mut characters = value.char_indices().chain([(value.len(), ' ')]);
    while let Some((at, character)) = characters.next() {
        match (character, quote) {
            ('\\', _) => _ = characters.next(),
            ('"' | '\'', None) => quote = Some(character),
            (' ' | '\t', None) => {
                if &value[word_at..at] == ";" {
                    commands.push(value[command_at..word_at].trim());
                    command_at = at;
                }
                word_at = at + 1;
            }
            _ if quote == Some(character) => quote = None,
            _ => {}
        }
    }

    commands.push(value[command_at..].trim());
    commands.retain(|command| !command.is_empty());
    commands
}

/// Splits a list of paths at white space that is neither quoted nor escaped.
fn words(list: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word = String::new();
    let mut quote = None;
    let mut characters = list.chars();
    while let Some(character) = characters.next() {
        match (character, quote) {
            ('\\', _) => word.extend(characters.next()),
            ('"' | '\'', None) => quote = Some(character),
            (' ' | '\t', None) => words.push(std::mem::take(&mut word)),
            _ if quote == Some(character) => quote = None,
            _ => word.push(character),
        }
    }

    words.push(word);
    words.retain(|word| !word.is_empty());
    words
}
