//! Checks that links between Markdown files, and mentions of the manual in any file, lead to a file
//! and to a heading in it.

use std::collections::{BTreeMap, BTreeSet};

use crate::Violation;
use crate::source::line_of;

/// The Debian package installs the pages of `docs/` here without their folders, beside the README.
const INSTALLED: &str = "/usr/share/doc/quorumd/";
/// The table of contents of the manual.
const SUMMARY: &str = "docs/SUMMARY.md";
/// Pages of other projects that comments cite.
const FOREIGN: &[&str] = &["docs/design.md"];

/// The pages that the newest release's programs and examples name by their path in `docs/`.
const RELEASED_IN_DOCS: &str = "guides/agents.md guides/applications.md#connect \
    guides/fencing.md guides/files.md guides/kubernetes.md#memory-and-volumes \
    internals/hardening.md internals/supervisor.md openapi.yaml operations/cluster.md \
    operations/failover.md operations/install.md operations/recovery.md operations/upgrades.md \
    reference/api.md reference/configuration.md reference/etcd.md \
    reference/guarantees.md#fencing-tokens troubleshooting.md#a-lock-is-stuck";
/// The pages that its units name in `Documentation=`.
const RELEASED_IN_PACKAGE: &str = "agents.md backup.md cluster.md cron-jobs.md fencing.md \
    files.md reboots.md services.md";
/// Its alerts. Each links to the heading `Quorumd<name>` in `troubleshooting.md`.
const RELEASED_ALERTS: &str = "addressconflict agentcaoutdated agentlimit agentrulesdiffer \
    certificateexpires clusterdown diskfull diskslow down holderunreachable jobinterrupted \
    joboverdue leaderchanges limitnearlyreached memberlags noleader notready problem rebootoverdue \
    requestsfail servicedown servicefailed serviceflapping servicenostandby splitbrain \
    storenearlyfull twoclusters";

/// The text of each file by its path relative to the root. The text of a binary file is empty.
pub type Files = BTreeMap<String, String>;

/// A reference to a file or a folder.
struct Link {
    line: usize,
    /// The path relative to the root, or `None` if the link leaves the repository.
    path: Option<String>,
    /// The link as it is written, including the anchor.
    written: String,
}

/// Checks the links and mentions in all files.
pub fn check(files: &Files) -> Vec<Violation> {
    let pages = files.iter().filter(|(path, _)| path.ends_with(".md"));
    let anchors: BTreeMap<_, _> = pages.map(|(path, text)| (path, anchors(text))).collect();
    let mut violations = Vec::new();
    for (source, text) in files {
        let mut links = mentions(text, files);
        if source.ends_with(".md") {
            links.extend(markdown_links(source, text));
        }
        for Link { line, path, written } in links {
            let anchor = written.split_once('#').map(|(_, anchor)| anchor);
            let problem = match path.filter(|path| exists(files, path)) {
                None => "no such file in the repository",
                Some(path) => match (anchors.get(&path), anchor) {
                    (Some(known), Some(anchor)) if !known.contains(anchor) => "no such heading",
                    _ => continue,
                },
            };
            violations.push(Violation::new(source, line, format!("`{written}`: {problem}")));
        }
    }
    violations
}

/// Checks that the table of contents lists each page of the manual.
pub fn check_summary(files: &Files) -> Vec<Violation> {
    let links = markdown_links(SUMMARY, &files[SUMMARY]);
    let listed: BTreeSet<String> = links.into_iter().filter_map(|link| link.path).collect();
    let pages = files.keys().filter(|path| path.starts_with("docs/") && path.ends_with(".md"));
    pages
        .filter(|path| *path != SUMMARY && !listed.contains(*path))
        .map(|path| Violation::new(path, 1, format!("{SUMMARY} does not list this page")))
        .collect()
}

/// Checks that the links of released programs and alerts still lead to their pages in `docs/`.
pub fn check_released(files: &Files) -> Vec<Violation> {
    unreachable(files, "docs/", released_links(RELEASED_IN_DOCS))
}

/// Checks the files that the Debian package installs: the links of released units and alerts, and
/// the links between the pages.
pub fn check_installed(files: &Files) -> Vec<Violation> {
    let mut violations = unreachable(files, "", released_links(RELEASED_IN_PACKAGE));
    for (source, text) in files.iter().filter(|(path, _)| path.ends_with(".md")) {
        for Link { line, path, written } in markdown_links(source, text) {
            if !path.is_some_and(|path| exists(files, &path)) {
                let text = format!("`{written}`: the package does not install this file");
                violations.push(Violation::new(source, line, text));
            }
        }
    }
    violations
}

/// Returns these pages and the links of the alerts.
fn released_links(pages: &str) -> impl Iterator<Item = String> {
    let alerts = RELEASED_ALERTS.split(' ').map(|name| format!("troubleshooting.md#quorumd{name}"));
    pages.split(' ').map(str::to_owned).chain(alerts)
}

fn unreachable(files: &Files, folder: &str, links: impl Iterator<Item = String>) -> Vec<Violation> {
    let is_reachable = |link: &str| {
        let (name, anchor) = link.split_once('#').unwrap_or((link, ""));
        let text = files.get(&format!("{folder}{name}"));
        text.is_some_and(|text| anchor.is_empty() || anchors(text).contains(anchor))
    };
    links
        .filter(|link| !is_reachable(link))
        .map(|link| Violation::new(&format!("{folder}{link}"), 1, "a release links to this"))
        .collect()
}

fn exists(files: &Files, path: &str) -> bool {
    let folder = format!("{path}/");
    files.contains_key(path) || files.keys().any(|file| file.starts_with(&folder))
}

/// Returns the file of `docs/` that the Debian package installs under this name.
fn installed_page(files: &Files, name: &str) -> Option<String> {
    let ending = format!("/{name}");
    files.keys().find(|path| path.starts_with("docs/") && path.ends_with(&ending)).cloned()
}

/// Returns the mentions of pages by their path in the repository, and of installed files.
fn mentions(text: &str, files: &Files) -> Vec<Link> {
    let in_path = |c: char| c.is_ascii_alphanumeric() || "/._-#".contains(c);
    let mut links = Vec::new();
    let lines = text.lines().enumerate();
    for (at, line) in lines.filter(|(_, line)| line.contains(".md") || line.contains(INSTALLED)) {
        for word in line.split(|c| !in_path(c)) {
            let written = word.trim_end_matches('.');
            let name = written.split('#').next().unwrap_or(written);
            let from_root = ["docs/", "examples/", "clients/"].iter().any(|f| name.starts_with(f));
            let path = match name.split_once(INSTALLED) {
                Some((_, name)) => installed_page(files, name).or_else(|| resolve("", name)),
                None if FOREIGN.contains(&name) => continue,
                None if from_root && name.ends_with(".md") => resolve("", name),
                None => continue,
            };
            links.push(Link { line: at + 1, path, written: written.to_owned() });
        }
    }
    links
}

/// Returns the inline links, images and link definitions of a page, except those to URLs.
fn markdown_links(source: &str, text: &str) -> Vec<Link> {
    let prose = without_code_spans(&without_code_blocks(text));
    let inline = prose.match_indices("](").map(|(at, _)| (line_of(&prose, at), &prose[at + 2..]));
    let defined = prose.lines().enumerate().filter_map(|(at, line)| {
        let (label, target) = line.strip_prefix('[')?.split_once("]: ")?;
        (!label.starts_with('^') && !label.contains(']')).then_some((at + 1, target))
    });
    let mut links = Vec::new();
    for (line, rest) in inline.chain(defined) {
        let written = rest.trim_start().split([')', ' ', '\n']).next().unwrap_or(rest);
        let path = match written.split('#').next().unwrap_or(written) {
            url if url.contains(':') => continue,
            "" => Some(source.to_owned()),
            name => resolve(source, name),
        };
        links.push(Link { line, path, written: written.to_owned() });
    }
    links
}

/// Returns the path that `name` means in the file `source`.
fn resolve(source: &str, name: &str) -> Option<String> {
    let mut parts: Vec<&str> = source.split('/').collect();
    parts.pop();
    for part in name.split_terminator('/') {
        match part {
            "." => {}
            ".." => _ = parts.pop()?,
            _ => parts.push(part),
        }
    }
    Some(parts.join("/"))
}

/// Returns the anchors that GitHub and mdBook derive from the headings of a page.
fn anchors(text: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for line in without_code_blocks(text).lines().filter(|line| line.starts_with('#')) {
        let Some(heading) = line.trim_start_matches('#').strip_prefix(' ') else { continue };
        let mut parts = heading.trim().split("](");
        let mut shown = parts.next().unwrap_or_default().to_owned();
        shown.extend(parts.map(|part| part.split_once(')').map_or(part, |(_, after)| after)));
        shown.retain(|c| c.is_alphanumeric() || " -_".contains(c));
        let plain = shown.to_lowercase().replace(' ', "-");
        // A repeated heading gets a number.
        let (mut anchor, mut repeats) = (plain.clone(), 0);
        while !anchors.insert(anchor) {
            repeats += 1;
            anchor = format!("{plain}-{repeats}");
        }
    }
    anchors
}

/// Replaces the lines of fenced code blocks by empty lines.
fn without_code_blocks(text: &str) -> String {
    let mut prose = String::new();
    let mut fence = None;
    for line in text.lines() {
        let ticks = line.trim_start().bytes().take_while(|&byte| byte == b'`').count();
        match fence {
            Some(opening) if ticks >= opening => fence = None,
            Some(_) => {}
            None if ticks >= 3 => fence = Some(ticks),
            None => prose.push_str(line),
        }
        prose.push('\n');
    }
    prose
}

/// Removes the text between backticks, except for line breaks. No span outlasts its paragraph.
fn without_code_spans(text: &str) -> String {
    let mut prose = String::new();
    for paragraph in text.split_inclusive("\n\n") {
        for (at, part) in paragraph.split('`').enumerate() {
            prose.extend(part.chars().filter(|&c| at % 2 == 0 || c == '\n'));
        }
    }
    prose
}

#[cfg(test)]
mod tests {
    use super::{Files, SUMMARY, anchors, check, check_summary, unreachable};

    fn files(path: &str, text: &str) -> Files {
        let page = ("docs/a.md", "# Title\n\n## Disk full\n\n```sh\n# Comment\n```\n");
        let files = [page, ("examples/x/run.sh", ""), (path, text)];
        files.map(|(path, text)| (path.to_owned(), text.to_owned())).into()
    }

    fn lines(path: &str, text: &str) -> Vec<usize> {
        check(&files(path, text)).into_iter().map(|violation| violation.line).collect()
    }

    #[test]
    fn a_link_needs_its_file_and_its_heading() {
        let valid = "# B\n[a](a.md#disk-full) [b](#b) [`c`](../examples/x/) [d](https://a.test/b)";
        assert!(lines("docs/b.md", valid).is_empty());
        for target in ["c.md", "a.md#disk", "a.md#comment", "#title", "../../docs/a.md", "/a.md"] {
            assert_eq!(lines("docs/b.md", &format!("[two\nlines]({target})")), [2], "{target}");
            assert_eq!(lines("docs/b.md", &format!("[label]: {target}")), [1], "{target}");
        }
    }

    #[test]
    fn code_contains_no_links() {
        assert_eq!(lines("b.md", "`f[0](x)`\n\n```\nf[0](x)\n```\n`a\nb` [c](d)"), [7]);
    }

    #[test]
    fn a_mention_needs_its_file_and_its_heading() {
        let valid = "See docs/a.md#disk-full. file:/usr/share/doc/quorumd/a.md (docs/a.md)\n\
                     /usr/share/doc/quorumd/examples/x, https://a.test/docs/other.md";
        assert!(lines("x.service", valid).is_empty());
        let stale = "`docs/b.md`\n(docs/a.md#disk)\nfile:/usr/share/doc/quorumd/b.md";
        assert_eq!(lines("x.service", stale), [1, 2, 3]);
    }

    #[test]
    fn a_released_link_needs_its_file_and_its_heading() {
        let files = files("docs/b.md", "");
        let count = |link: &str| unreachable(&files, "docs/", [link.to_owned()].into_iter()).len();
        assert_eq!(["a.md#disk-full", "a.md#disk", "gone.md"].map(count), [0, 1, 1]);
    }

    #[test]
    fn anchors_follow_from_headings() {
        let page = "# `GET /v1/kv/{key}`\n## A, [b](c.md) and c_d\n## Same\n### Same\n#none";
        assert_eq!(Vec::from_iter(anchors(page)), ["a-b-and-c_d", "get-v1kvkey", "same", "same-1"]);
    }

    #[test]
    fn a_page_outside_of_the_table_of_contents_fires() {
        assert_eq!(check_summary(&files(SUMMARY, "- [A](a.md)")), []);
        assert_eq!(check_summary(&files(SUMMARY, "- [B](b.md)")).len(), 1);
    }
}
