//! Checks the rules of this repository: which folder may import which, what files look like,
//! which names and words are forbidden where, and that links lead somewhere.
//!
//! A rule that a person would have to remember is a test here. Each test reports all violations at
//! once, with file, line and what to do. `cargo test --test tidy` takes less than a second. The
//! table of layers is in `layers.rs`. Unit tests below each rule show that it finds bad code.

mod layers;
mod links;
mod mutations;
mod package;
mod paths;
mod shape;
mod sidecars;
mod source;
mod words;

use std::path::{Path, PathBuf};

use source::Source;

/// A violation of a rule. It is printed as `path:line: text`, which editors turn into a link.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Violation {
    path: String,
    line: usize,
    text: String,
}

impl Violation {
    fn new(path: &str, line: usize, text: impl Into<String>) -> Self {
        Self { path: path.to_owned(), line, text: text.into() }
    }
}

/// Returns the root of the repository.
fn root() -> PathBuf {
    PathBuf::from(std::env::var_os("CARGO_MANIFEST_DIR").expect("cargo sets this variable"))
}

/// Returns the paths of all files below `folder` whose names have one of these endings, relative to
/// the root.
fn files(root: &Path, folder: &str, endings: &[&str]) -> Vec<String> {
    let mut found = Vec::new();
    let Ok(entries) = std::fs::read_dir(root.join(folder)) else { return found };
    for entry in entries {
        let entry = entry.expect("a directory of the repository can be listed");
        let name = entry.file_name().into_string().expect("file names are UTF-8");
        let path = format!("{folder}/{name}");
        if entry.file_type().expect("a listed file has a type").is_dir() {
            found.extend(files(root, &path, endings));
        } else if endings.iter().any(|ending| name.ends_with(ending)) {
            found.push(path);
        }
    }
    found.sort();
    found
}

fn read(root: &Path, path: &str) -> String {
    std::fs::read_to_string(root.join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

fn rust_sources(root: &Path, folders: &[&str]) -> Vec<Source> {
    let paths = folders.iter().flat_map(|folder| files(root, folder, &[".rs"]));
    let sources: Vec<Source> = paths.map(|path| Source::new(&path, &read(root, &path))).collect();
    let tests: Vec<String> = sources.iter().flat_map(Source::test_modules).collect();
    let known = |source: Source| match tests.contains(&source.path) {
        true => source.into_test(),
        false => source,
    };
    sources.into_iter().map(known).collect()
}

/// Returns the files of the repository that can contain links, or be the target of one.
fn linked_files(root: &Path) -> links::Files {
    let top = std::fs::read_dir(root).expect("the repository can be listed");
    let top = top.flatten().filter(|entry| entry.path().is_file());
    let mut paths: Vec<String> = top.flat_map(|entry| entry.file_name().into_string()).collect();
    let folders = ".ci .github benches clients docs examples packaging src systemd tests";
    paths.extend(folders.split(' ').flat_map(|folder| files(root, folder, &[""])));
    let text = |path: &str| match path {
        // The tests in this file contain broken links.
        "tests/tidy/links.rs" => String::new(),
        _ => std::fs::read_to_string(root.join(path)).unwrap_or_default(),
    };
    paths.iter().map(|path| (path.clone(), text(path))).collect()
}

#[track_caller]
fn report(mut violations: Vec<Violation>) {
    violations.sort();
    violations.dedup();
    let lines: Vec<String> = violations
        .iter()
        .map(|violation| format!("{}:{}: {}", violation.path, violation.line, violation.text))
        .collect();
    assert!(lines.is_empty(), "{} violations:\n{}", lines.len(), lines.join("\n"));
}

#[test]
fn folders_import_only_lower_layers() {
    let root = root();
    let sources = rust_sources(&root, &["src", "examples"]);
    report(sources.iter().flat_map(layers::check).collect());
}

#[test]
fn folders_of_the_server_are_small() {
    report(layers::check_folder_sizes(&rust_sources(&root(), &["src/server"])));
}

#[test]
fn files_have_the_agreed_shape() {
    let root = root();
    let sources = rust_sources(&root, &["src", "tests", "examples", "benches"]);
    report(sources.iter().flat_map(shape::check).collect());
}

#[test]
fn forbidden_words_are_absent() {
    let root = root();
    let sources = rust_sources(&root, &["src", "tests", "examples", "benches"]);
    let mut violations: Vec<Violation> = sources.iter().flat_map(words::check_code).collect();
    let endings = ["", ".md", ".rs", ".yaml", ".service", ".socket", ".toml", ".sh"];
    for folder in ["src", "tests", "examples", "benches", "docs", "systemd", ".ci"] {
        for path in files(&root, folder, &endings) {
            if let Ok(text) = std::fs::read_to_string(root.join(&path)) {
                violations.extend(words::check_text(&path, &text));
            }
        }
    }
    for path in ["README.md", "CHANGELOG.md", "Cargo.toml"] {
        if root.join(path).exists() {
            violations.extend(words::check_text(path, &read(&root, path)));
        }
    }
    report(violations);
}

#[test]
fn deliberate_errors_are_statements_of_their_own() {
    let root = root();
    report(mutations::check(&rust_sources(&root, &["src"])));
}

#[test]
fn every_direct_dependency_is_explained() {
    let root = root();
    let lock = read(&root, "Cargo.lock");
    report(package::check_dependencies(&lock, &read(&root, "docs/internals/dependencies.md")));
}

#[test]
fn every_example_is_in_the_list() {
    let root = root();
    let examples = files(&root, "examples", &[".rs", ".sh", ".yaml"]);
    report(package::check_examples(&examples, &read(&root, "examples/README.md")));
}

#[test]
fn links_lead_to_a_file_and_a_heading() {
    report(links::check(&linked_files(&root())));
}

#[test]
fn every_page_is_in_the_table_of_contents() {
    report(links::check_summary(&linked_files(&root())));
}

#[test]
fn links_of_releases_lead_to_their_pages() {
    report(links::check_released(&linked_files(&root())));
}

#[test]
fn links_work_in_the_package() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut install = std::process::Command::new(root().join("packaging/install-manual"));
    assert!(install.arg(directory.path()).status().expect("the script starts").success());

    let text = |path: &str| std::fs::read_to_string(directory.path().join(path));
    let paths = files(directory.path(), ".", &[""]);
    let installed = paths.iter().map(|path| (path[2..].to_owned(), text(path).unwrap_or_default()));
    report(links::check_installed(&installed.collect()));
}

#[test]
fn the_manual_lists_what_differs_behind_an_agent() {
    report(sidecars::check(&linked_files(&root())));
}
