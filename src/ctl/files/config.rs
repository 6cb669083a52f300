//! Reads the configuration file of `quorumctl files`. Every error is reported with its line.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

use quorumd_base::{Span, limits};
use quorumd_support::os::script_fault;
use quorumd_support::yaml::{
    self, Node, NodeIndex, Report, Section, Setting, Value, invalid, path, read_text,
};

use super::command::PLACEHOLDER;
use super::inputs::Inputs;
use super::options::{
    ContentOptions, EntryOptions, FileOptions, Format, OnConflict, OnMissing, OnVanish, Options,
    PublishOptions,
};
use super::target_file::Ownership;
use super::variables::{self, Variables};
use super::{template, template_process};

/// Longest name of an entry, which becomes part of a file name.
const ENTRY_NAME_BYTES_MAX: usize = 64;
/// Longest prefix of published keys: 128 of them must fit in one request.
const PREFIX_BYTES_MAX: usize = 512;
/// Shortest and longest `command_timeout` in milliseconds.
const TIMEOUTS: (u64, u64) = (100, 3_600_000);
const COMMAND_TIMEOUT: Span = Span::from_secs(30);
const MIN_INTERVAL: Span = Span::from_millis(250);
const STATE_DIRECTORY: &str = "/var/lib/quorumd-files";

/// Reads the configuration file. Relative paths in the file are relative to its directory.
pub fn load(path: &Path) -> Result<Options, String> {
    let (options, warnings) = yaml::load(path, read).map_err(|error| error.to_string())?;
    let warnings: Vec<String> = warnings.iter().map(ToString::to_string).collect();
    if path.metadata().is_ok_and(|file| file.is_file() && file.mode() & 0o002 != 0) {
        let path = path.display();
        return Err(format!("every user can add commands to {path}: run `chmod o-w {path}`"));
    }
    Ok(Options { warnings, ..options })
}

/// Reads the configuration file, and checks the users, groups, scripts and templates in it.
pub fn check(path: &Path) -> Result<Options, String> {
    let options = load(path)?;
    let mut errors = Vec::new();
    for (name, entry) in &options.entries {
        let EntryOptions::File(entry) = entry else { continue };
        let mut check = |result: Result<(), String>| {
            errors.extend(result.err().map(|error| format!("{}: {name}: {error}", path.display())));
        };
        check(Ownership::find(entry).map(|_| ()));
        for argv in entry.check.iter().chain(&entry.reload) {
            let program = &argv[0];
            check(script_fault(program).map_or(Ok(()), |why| Err(format!("{program}: {why}"))));
        }
        if let ContentOptions::Template { path, .. } = &entry.content {
            let inputs = Inputs::empty(entry).into();
            let found = template::read(path).map(|text| template_process::check(&text, &inputs));
            for error in found.iter().flatten() {
                check(Err(format!("{}: {error}", path.display())));
            }
            check(found.map(drop));
        }
    }
    if errors.is_empty() { Ok(options) } else { Err(errors.join("\n")) }
}

pub(super) fn read(root: &Node, directory: &Path, report: &mut Report) -> Option<Options> {
    let before = report.errors.len();
    let mut top = Section::open("", Some(root), report);
    let state_directory = top.text("state_directory", report, path).or(STATE_DIRECTORY.to_owned());
    let named = top.take("files_directories");
    let directories = texts("files_directories", named, report, |text| {
        let wanted = "an absolute path other than \"/\", without \".\" and \"..\"";
        locate(Path::new(text), &["/".into()]).map(|_| text.into()).map_err(|_| wanted.to_owned())
    });
    // A wrong directory is reported once, not again by each file in that directory.
    let directories = (report.errors.len() == before).then(|| directories.unwrap_or_default());
    let files = top.take("files");
    let publish = top.take("publish");
    top.close(report);

    let mut options = Options {
        state_directory: directory.join(state_directory),
        entries: BTreeMap::new(),
        warnings: Vec::new(),
    };
    for (place, at, node) in read_entries("files", files, limits::FILES_MAX, report) {
        let entry = read_file(&place, node, directories.as_deref(), directory, report);
        let Some(entry) = entry.map(EntryOptions::File) else { continue };
        check_apart(&place, at, &entry, &options.entries, report);
        options.entries.insert(place, entry);
    }
    for (place, at, node) in read_entries("publish", publish, limits::PUBLISHED_MAX, report) {
        let entry = read_publish(&place, node, directory, report);
        let Some(entry) = entry.map(EntryOptions::Publish) else { continue };
        check_apart(&place, at, &entry, &options.entries, report);
        options.entries.insert(place, entry);
    }

    if options.entries.is_empty() {
        report.warnings.push((root.at, "there is no entry in `files` or `publish`".to_owned()));
    }
    Some(options)
}

/// Splits `path` into the deepest of `directories` that contains the path, and the rest.
fn locate(path: &Path, directories: &[PathBuf]) -> Result<(PathBuf, PathBuf), String> {
    let plain = |part: Component| matches!(part, Component::Normal(_) | Component::RootDir);
    let text = path.as_os_str().as_encoded_bytes();
    // `components` leaves out a `.` in the middle and a `/` at the end.
    let hidden = text.ends_with(b"/") || text.windows(3).any(|part| part == b"/./");
    if !path.is_absolute() || hidden || text.ends_with(b"/.") || !path.components().all(plain) {
        return Err("an absolute path without \".\" and \"..\"".to_owned());
    }
    if path.file_name().is_some_and(|name| name.len() > limits::RENDERED_NAME_BYTES_MAX) {
        let most = limits::RENDERED_NAME_BYTES_MAX;
        return Err(format!("a path whose last name has at most {most} bytes"));
    }
    let under = directories.iter().filter_map(|directory| {
        let rest = path.strip_prefix(directory).ok()?;
        // Collecting the components removes double slashes.
        let rest: PathBuf = rest.components().collect();
        (rest != Path::new("")).then(|| (directory.clone(), rest))
    });
    let deepest = under.max_by_key(|(directory, _)| directory.components().count());
    deepest.ok_or_else(|| "a path under one of `files_directories`".to_owned())
}

/// Returns the entries of a section, each with its full name such as `files.nginx`.
fn read_entries<'a>(
    section: &str,
    node: Option<&'a Node>,
    most: usize,
    report: &mut Report,
) -> Vec<(String, NodeIndex, &'a Node)> {
    let Some(node) = node else { return Vec::new() };
    let pairs = match &node.value {
        Value::Null => return Vec::new(),
        Value::Map(pairs) if pairs.len() <= most => pairs,
        Value::Map(_) => {
            let text = format!("`{section}` has at most {most} entries");
            report.errors.push((node.at, text));
            return Vec::new();
        }
        _ => {
            invalid::<()>(section, node, "a section with named entries", report);
            return Vec::new();
        }
    };

    let mut entries: Vec<(String, NodeIndex, &Node)> = Vec::new();
    for (key, value) in pairs {
        let what = format!("a name in {section}");
        let Setting::Given(at, name) = read_text(&what, key, report, entry_name) else { continue };
        let name = format!("{section}.{name}");
        if entries.iter().any(|(other, ..)| *other == name) {
            report.errors.push((at, format!("`{name}` appears twice")));
        } else {
            entries.push((name, at, value));
        }
    }
    entries
}

fn read_file(
    place: &str,
    node: &Node,
    directories: Option<&[PathBuf]>,
    config_directory: &Path,
    report: &mut Report,
) -> Option<FileOptions> {
    let before = report.errors.len();
    let mut section = Section::open(place, Some(node), report);
    let located = section.text("path", report, |text| match directories {
        Some(directories) => locate(Path::new(text), directories),
        None => path(text).map(|text| (PathBuf::new(), PathBuf::from(text))),
    });
    if located == Setting::Absent {
        report.errors.push((node.at, format!("`{place}.path` is missing: an absolute path")));
    }

    let content = read_content(place, node, &mut section, config_directory, report);
    let on_missing = section.text("on_missing", report, |text| {
        let empty = OnMissing::Empty;
        let keep = OnMissing::Keep;
        let remove = OnMissing::Remove;
        one_of(text, &[("keep", keep), ("remove", remove), ("empty", empty)])
    });
    if let (Some((at, _)), Some(ContentOptions::Template { .. })) = (on_missing.given(), &content) {
        let text = "is for `key` and `prefix`: a template handles missing keys itself";
        report.errors.push((at, format!("`{place}.on_missing` {text}")));
    }

    let required = texts(&format!("{place}.required"), section.take("required"), report, key);
    let timeout = section.duration("command_timeout", report, TIMEOUTS).or(COMMAND_TIMEOUT);
    let interval = section.duration("min_interval", report, (0, 3_600_000)).or(MIN_INTERVAL);
    let account = |setting: Setting<String>| setting.given().map(|(_, name)| name.clone());
    let owner = section.text("owner", report, user);
    let group = section.text("group", report, user);
    let mode = section.mode("mode", report).given().map(|(_, mode)| *mode);
    let check = section.take("check");
    let reload = section.take("reload");
    let check = read_command(&format!("{place}.check"), check, report);
    let reload = read_command(&format!("{place}.reload"), reload, report);
    section.close(report);

    let (_, (directory, beneath)) = located.given()?;
    let entry = FileOptions {
        directory: directory.clone(),
        beneath: beneath.clone(),
        content: content?,
        required: required.unwrap_or_default(),
        on_missing: on_missing.or(OnMissing::default()),
        owner: account(owner),
        group: account(group),
        mode,
        check,
        reload,
        command_timeout: timeout.as_duration(),
        min_interval: interval.as_duration(),
    };

    let count = super::inputs::targets(&entry).len();
    if count > limits::FILE_KEYS_MAX {
        let most = limits::FILE_KEYS_MAX;
        let text = format!("`{place}` reads {count} keys and prefixes; a file may read {most}");
        report.errors.push((node.at, text));
    }
    (report.errors.len() == before).then_some(entry)
}

fn read_content(
    place: &str,
    node: &Node,
    section: &mut Section<'_>,
    config_directory: &Path,
    report: &mut Report,
) -> Option<ContentOptions> {
    let single = section.text("key", report, key);
    let prefix = section.text("prefix", report, key);
    let template = section.text("template", report, path);
    let format = read_format(place, section, report);
    let keys = texts(&format!("{place}.keys"), section.take("keys"), report, key);
    let prefixes = texts(&format!("{place}.prefixes"), section.take("prefixes"), report, key);

    let mut refuse = |at, text: &str| report.errors.push((at, format!("`{place}{text}")));
    let named = [&single, &prefix, &template];
    if named.iter().filter(|setting| ***setting != Setting::Absent).count() != 1 {
        refuse(node.at, "` needs exactly one of `key`, `prefix` and `template`");
        return None;
    }

    let has_inputs = keys.is_some() || prefixes.is_some();
    if template == Setting::Absent && has_inputs {
        refuse(node.at, "` has `keys` or `prefixes`, which are for templates");
    }
    let reads_services =
        |(_, path): (_, &String)| super::template::reads_services(&config_directory.join(path));
    if template != Setting::Absent && !has_inputs && !template.given().is_some_and(reads_services) {
        refuse(node.at, "` needs `keys` or `prefixes`: what the template may read");
    }
    if let (Some((at, _)), Setting::Absent) = (format.given(), &prefix) {
        refuse(at, ".format` is for `prefix`");
    }

    let keys = keys.unwrap_or_default();
    let prefixes = prefixes.unwrap_or_default();
    match (single, prefix, template) {
        (Setting::Given(_, key), ..) => Some(ContentOptions::Key(key)),
        (_, Setting::Given(_, prefix), _) => {
            Some(ContentOptions::Prefix { prefix, format: format.or(Format::Json) })
        }
        (_, _, Setting::Given(_, path)) => {
            Some(ContentOptions::Template { path: config_directory.join(path), keys, prefixes })
        }
        // The value is wrong and was reported.
        _ => None,
    }
}

fn read_format(place: &str, section: &mut Section<'_>, report: &mut Report) -> Setting<Format> {
    let name = format!("{place}.variables");
    let listed = section.take("variables");
    let env = Format::Env(Variables(
        texts(&name, listed, report, variables::pattern).unwrap_or_default(),
    ));
    let choices = [("json", Format::Json), ("env", env), ("lines", Format::Lines)];
    let format = section.text("format", report, |text| one_of(text, &choices));
    match (&format, listed) {
        (Setting::Given(at, Format::Env(_)), None) => {
            let text = "is missing, so anyone who can write to the prefix could set any variable: \
                list the allowed names or patterns, such as [DB_HOST, APP_*]";
            report.errors.push((*at, format!("`{name}` {text}")));
        }
        (Setting::Given(_, Format::Env(_)) | Setting::Bad, _) | (_, None) => {}
        (_, Some(node)) => report.errors.push((node.at, format!("`{name}` is for `format: env`"))),
    }
    format
}

fn read_command(name: &str, node: Option<&Node>, report: &mut Report) -> Option<Vec<String>> {
    let mut node = node?.clone();
    if let Value::List(arguments) = &mut node.value {
        // For YAML, the placeholder without quotes is an empty section.
        for argument in arguments.iter_mut().filter(|it| it.value == Value::Map(Vec::new())) {
            argument.value = Value::Text(PLACEHOLDER.to_owned());
        }
    }
    let argv = texts(name, Some(&node), report, |text| match text.contains('\0') {
        true => Err("an argument without NUL".to_owned()),
        false => Ok(text.to_owned()),
    })?;
    if !argv[0].starts_with('/') {
        let text = format!("`{name}` must begin with the absolute path of a program");
        report.errors.push((node.at, text));
    }
    Some(argv)
}

fn read_publish(
    place: &str,
    node: &Node,
    config_directory: &Path,
    report: &mut Report,
) -> Option<PublishOptions> {
    let mut section = Section::open(place, Some(node), report);
    let directory = section.text("directory", report, path);
    let prefix = section.text("prefix", report, |text| {
        let wanted =
            format!("a prefix outside of the namespace \"_\", at most {PREFIX_BYTES_MAX} bytes");
        key(text).ok().filter(|text| text.len() <= PREFIX_BYTES_MAX).ok_or(wanted)
    });
    let on_conflict = section.text("on_conflict", report, |text| {
        one_of(text, &[("file_wins", OnConflict::FileWins), ("key_wins", OnConflict::KeyWins)])
    });
    let on_vanish = section.text("on_vanish", report, |text| {
        one_of(text, &[("delete", OnVanish::Delete), ("keep", OnVanish::Keep)])
    });
    section.close(report);

    for (setting, what) in [(&directory, "directory"), (&prefix, "prefix")] {
        if *setting == Setting::Absent {
            report.errors.push((node.at, format!("`{place}.{what}` is missing")));
        }
    }

    Some(PublishOptions {
        directory: config_directory.join(directory.given()?.1),
        prefix: prefix.given()?.1.clone(),
        on_conflict: on_conflict.or(OnConflict::default()),
        on_vanish: on_vanish.or(OnVanish::default()),
    })
}

/// Reports two entries that would write the same file or the same keys.
fn check_apart(
    place: &str,
    at: NodeIndex,
    entry: &EntryOptions,
    others: &BTreeMap<String, EntryOptions>,
    report: &mut Report,
) {
    let invalid = others.iter().find_map(|(name, other)| match (entry, other) {
        (EntryOptions::File(one), EntryOptions::File(other)) => {
            let same = one.directory.join(&one.beneath) == other.directory.join(&other.beneath);
            same.then(|| format!("`{place}.path` is also the path of `{name}`"))
        }
        (EntryOptions::Publish(one), EntryOptions::Publish(other)) => {
            let one = one.prefix.as_str();
            let other = other.prefix.as_str();
            let same = one.starts_with(other) || other.starts_with(one);
            same.then(|| format!("`{place}.prefix` and `{name}.prefix` overlap"))
        }
        _ => None,
    });
    report.errors.extend(invalid.map(|text| (at, text)));
}

/// Reads a list of 1 to [`limits::FILE_KEYS_MAX`] texts. Returns `None` for a missing or wrong
/// list.
fn texts<T>(
    name: &str,
    node: Option<&Node>,
    report: &mut Report,
    parse: impl Fn(&str) -> Result<T, String>,
) -> Option<Vec<T>> {
    yaml::read_texts(name, node?, report, limits::FILE_KEYS_MAX, parse)
}

fn one_of<T: Clone>(text: &str, choices: &[(&str, T)]) -> Result<T, String> {
    let names: Vec<&str> = choices.iter().map(|(name, _)| *name).collect();
    let chosen = choices.iter().find(|(name, _)| *name == text);
    chosen.map(|(_, value)| value.clone()).ok_or_else(|| format!("one of {}", names.join(", ")))
}

fn entry_name(text: &str) -> Result<String, String> {
    let good = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    let starts = text.bytes().next().is_some_and(|byte| byte.is_ascii_alphanumeric());
    if starts && text.len() <= ENTRY_NAME_BYTES_MAX && text.bytes().all(good) {
        return Ok(text.to_owned());
    }
    Err(format!(
        "1 to {ENTRY_NAME_BYTES_MAX} letters, digits, \"-\", \"_\" or \".\", the first a letter or \
         digit"
    ))
}

/// Reads a key or a prefix of keys.
fn key(text: &str) -> Result<String, String> {
    let good = !text.is_empty() && text.len() <= limits::KEY_BYTES_MAX && !text.starts_with('_');
    if good { Ok(text.to_owned()) } else { Err("a key outside of the namespace \"_\"".to_owned()) }
}

/// Reads the name or the number of a user or group.
fn user(text: &str) -> Result<String, String> {
    let good = |byte: u8| byte.is_ascii_alphanumeric() || b"._-$".contains(&byte);
    let sound = !text.is_empty() && text.len() <= 64 && text.bytes().all(good);
    if sound { Ok(text.to_owned()) } else { Err("a name or a number".to_owned()) }
}

#[cfg(test)]
mod tests {
    use std::path::{Path, PathBuf};

    use proptest::prelude::*;

    use super::locate;

    #[test]
    fn a_path_is_in_the_deepest_named_directory_or_refused() {
        let directories = ["/etc/app", "/etc/app/conf.d", "/srv"].map(PathBuf::from);
        let locate = |path: &str| locate(Path::new(path), &directories);
        for (path, directory, rest) in [
            ("/etc/app/a", "/etc/app", "a"),
            ("/etc/app/b/a", "/etc/app", "b/a"),
            ("/etc/app/conf.d/x.conf", "/etc/app/conf.d", "x.conf"),
            ("/srv/..x/...", "/srv", "..x/..."),
        ] {
            assert_eq!(locate(path), Ok((directory.into(), rest.into())), "{path}");
        }
        for path in [
            "",
            "a",
            "/etc/app",
            "/etc/app/",
            "/etc/app/a/",
            "/etc/apple/a",
            "/etc/app/../shadow",
            "/srv/./a",
            "/srv/a/.",
            "/srv/a/..",
            "/etc/passwd",
            &format!("/srv/{}", "x".repeat(201)),
        ] {
            assert!(locate(path).is_err(), "{path} was accepted");
        }
    }

    proptest! {
        /// An accepted path has only plain names between the directory and the file.
        #[test]
        fn no_accepted_path_leaves_the_directory(
            path in "/(srv|etc|\\.\\.|\\.)(/(a|b|\\.|\\.\\.|)){0,5}"
        ) {
            if let Ok((directory, rest)) = locate(Path::new(&path), &["/srv".into()]) {
                prop_assert_eq!(directory, PathBuf::from("/srv"));
                prop_assert!(rest.to_str().unwrap().split('/').all(|p| p == "a" || p == "b"));
            }
        }
    }
}
