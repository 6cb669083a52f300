//! Tests repeated anchors and deep nesting in both readers, and the scanner against the library.

use std::path::Path;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use serde::de::{Deserialize as _, IgnoredAny};

use super::scanner::{Kind, Scanner};
use super::{Node, Section, Tree, parse, trees};

fn data(text: &str) -> Result<Vec<Tree>, String> {
    trees(text, u64::MAX)
}

fn configuration(text: &str) -> Result<Node, String> {
    let path = Path::new("f");
    let parsed = parse(text.as_bytes(), path, path, |root, _, _| Some(root.clone()));
    parsed.map(|(root, _)| root).map_err(|error| error.to_string())
}

#[track_caller]
fn assert_same(text: &str, expanded: &str) {
    assert_eq!(data(text).unwrap(), data(expanded).unwrap(), "{text}");
    assert_eq!(configuration(text).unwrap(), configuration(expanded).unwrap(), "{text}");
}

#[test]
fn the_non_specific_tag_means_text() {
    assert_same("a: ! 'b:'\n! c: ! [! d, ! '1']\ne: ! {f: 1}", "a: 'b:'\nc: [d, '1']\ne: {f: 1}");
    assert_eq!(data("[! 12, ! null]"), data("['12', 'null']"));
    assert!(data("! [!vault a]").unwrap_err().contains("!vault"));
}

#[test]
fn an_alias_has_the_value_of_the_latest_anchor_of_its_name() {
    assert_same("[&a 1, &b 2, *a, &a 3, &b 4, *a, *b]", "[1, 2, 1, 3, 4, 3, 4]");
    assert_same("[&a 1, &b [*a], &a {k: 2}, &c 3, *b, *a]", "[1, [1], {k: 2}, 3, [1], {k: 2}]");
    assert_same("[&a [&a 1, &b 2], *a]", "[[1, 2], 1]");
    assert_same("[&0 1, &a 2, &a 3, &1 4, *0, *a, *1]", "[1, 2, 3, 4, 1, 3, 4]");

    let many: String = (0..300).map(|it| format!("- &a k{it}: 1\n  b: *a\n")).collect();
    let expanded: String = (0..300).map(|it| format!("- k{it}: 1\n  b: k{it}\n")).collect();
    assert_same(&many, &expanded);

    for unknown in ["[&a 1, &a 2, *0]", "[&a 1, &a 2]\n---\n*a"] {
        assert!(data(unknown).unwrap_err().contains("unknown anchor"), "{unknown}");
    }
}

#[test]
fn scalars_and_comments_contain_no_anchors_or_brackets() {
    let content = format!("&a *a {}", "[".repeat(2_000));
    for form in ["x @", "x\n  @", "'''\n@'", "\"\\\" @\"", "|\n @", ">-1\n   x\n @", "x # @"] {
        let value = form.replace('@', &content);
        assert_same(
            &format!("a: &a 1\nb: &a 2\nc: {value}\nd: &d 3\ne: *a\n"),
            &format!("a: 1\nb: 2\nc: {value}\nd: 3\ne: 2\n"),
        );
    }
}

#[test]
fn an_error_after_a_repeated_anchor_keeps_its_position() {
    let path = Path::new("f");
    let text = b"a: &name [1]\nb: [&name 2, *name, &c [3, 4]]\nc: {d: *name, e: 5}";
    let parsed = parse(text, path, path, |root, _, report| {
        let mut section =
            Section::open("c", Section::open("", Some(root), report).take("c"), report);
        section.flag("e", report);
        Some(())
    });
    let error = parsed.unwrap_err().to_string();
    assert!(error.starts_with("f:3:18: "), "{error}");
}

#[test]
fn deep_nesting_is_refused_before_the_library_reads_it() {
    for level in ["[", "{a: ", "[']', ", "[ # ]\n"] {
        let text = format!("a: {}", level.repeat(100_000));
        for error in [data(&text).unwrap_err(), configuration(&text).unwrap_err()] {
            assert!(error.contains("nested more than 128 deep"), "{level}: {error}");
        }
    }
}

fn is_valid(text: &str) -> bool {
    serde_yaml::Deserializer::from_str(text).all(|it| IgnoredAny::deserialize(it).is_ok())
}

/// Pieces of YAML, separated by semicolons.
const PIECES: &str = "&a ;&a ;&a ;&a;k: ;k: ;k:;- ;- ;? ;: ;:;-;x;é; ;\t;\n;\n;\n ;\n  ;\n   ;\r\n;\
    \u{85};\u{2028};\u{feff};#; #;';'';\";\\;'&a';\"\\\"&a\";|\n;>-\n;|1\n;|+2\n;[;];{;};,;[&a x];\
    \r;{k: &a };[x &a];[!t,&a];!t ;!<a,&a> ;\n---\n;--- ;\n...\n;%YAML 1.1\n---\n";

proptest! {
    /// No token can begin with `@`, which is an ordinary character anywhere else. So an `&` begins
    /// an anchor exactly if the library refuses an `@` in its place.
    #[test]
    fn the_scanner_finds_the_same_anchors_as_the_library(
        pieces in vec(select(Vec::from_iter(PIECES.split(';'))), 0..90),
    ) {
        let mut text = String::new();
        for group in pieces.chunks(3) {
            let longer = text.clone() + &group.concat();
            if is_valid(&longer) {
                text = longer;
            }
        }

        let is_anchor = |at: &usize| !is_valid(&format!("{}@{}", &text[..*at], &text[at + 1..]));
        let expected = text.match_indices('&').map(|(at, _)| at).filter(is_anchor);
        let found = Scanner::new(&text).filter(|token| matches!(token.kind, Kind::Anchor(_)));
        let found: Vec<usize> = found.map(|token| token.offset).collect();
        prop_assert_eq!(found, Vec::from_iter(expected), "{:?}", text);
    }
}
