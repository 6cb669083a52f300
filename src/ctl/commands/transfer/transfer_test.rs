//! Tests the parts of `export` and `import` that do no I/O.

use bytes::Bytes;
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use quorumd_base::limits;
use quorumd_client::{HexId, Record};
use quorumd_support::terminal::escaped;

use super::document::{self, Syntax};
use super::keys::{Prefix, Skip, Values};
use super::plan::{Change, Extra, Plan, batches, transaction};
use super::report::{self, Outcome, Report};
use super::source::Source;
use super::{beginning, format, paths};

fn read(prefix: &str, text: &str) -> Result<Source, String> {
    document::read(text.as_bytes(), None, None, &Prefix::new(prefix.as_bytes())?)
}

/// Returns what an import into `p/` stores, as `key=value` with spaces between.
#[track_caller]
fn keys(text: &str) -> String {
    let values = read("p", text).unwrap().values;
    let pairs = values.iter().map(|(key, value)| format!("{}={}", escaped(key), escaped(value)));
    pairs.collect::<Vec<_>>().join(" ")
}

fn stored(key: &'static str, value: &'static str) -> Record {
    let (key, value) = (key.into(), Some(value.into()));
    Record { key, value, create_revision: 2, mod_revision: 3, version: 2, lease: None }
}

fn assert_round_trip(values: &Values) {
    let prefix = Prefix::new(b"p/").unwrap();
    for syntax in [Syntax::Json, Syntax::Yaml] {
        let text = document::write(values, syntax).unwrap();
        let read = document::read(text.as_bytes(), None, None, &prefix).unwrap().values;
        let read: Values = read.into_iter().map(|(key, it)| (prefix.name(&key), it)).collect();
        assert_eq!(read, *values, "{text}");
    }
}

proptest! {
    #[test]
    fn any_export_is_read_back(
        text in btree_map("(?s).{0,8}", "(?s).{0,12}", 1..6),
        binary in vec(any::<u8>(), 0..8),
        cut in 0..200_usize,
    ) {
        let mut values: Values = text.into_iter().map(|(k, v)| (k.into(), v.into())).collect();
        values.insert("binary".into(), binary.into());
        assert_round_trip(&values);
        for syntax in [Syntax::Json, Syntax::Yaml] {
            let text = document::write(&values, syntax).unwrap();
            assert_eq!(check_beginning("-", &text[..text.floor_char_boundary(cut)]), Ok(()));
        }
    }
}

#[test]
fn an_export_is_never_taken_for_another_format() {
    let long = "k".repeat(4_000);
    let names = ["", "a", "a/b", "a//", "<<", "$base64", "a/$base64", "key", "mod_revision", &long];
    for value in [&b""[..], b"7", b"\xff", b"!!binary x", b"a\r\n"] {
        let entry = |name: &&str| (Bytes::from(name.to_string()), Bytes::from(value));
        assert_round_trip(&names.iter().map(entry).collect());
        assert_round_trip(&["header", "kvs"].iter().map(entry).collect());
    }
    let values = Values::from([(Bytes::from_static(b"\xff"), Bytes::new())]);
    assert!(document::write(&values, Syntax::Json).unwrap_err().contains("directory"));
}

#[test]
fn scalars_keep_their_text() {
    for text in ["no", "010", "1.10", "0x1F", "1e3", "True", "~", "null", "12:30", "+1", ".inf", ""]
    {
        assert_eq!(keys(&format!("a: {text}")), format!("p/a={text}"));
    }
    assert_eq!(keys("010: &x 1.10\nno: *x\nb: {c: {d: 1}}"), "p/010=1.10 p/b/c/d=1 p/no=1.10");
    assert_eq!(keys("a: !!binary |\n  /w\n  A=\nb/: {c: 1}"), "p/a=\\xff\\u{0} p/b/c=1");
    let json = r#"{"a\"1": "2\\", "b": 1.10, "c": {"d": -0, "e": 1E3}, "f": 99999999999999999999}"#;
    assert_eq!(keys(json), r#"p/a"1=2\\ p/b=1.10 p/c/d=-0 p/c/e=1E3 p/f=99999999999999999999"#);
}

#[test]
fn a_list_is_one_json_value() {
    for (list, json) in [
        ("[]", "[]"),
        ("\n- b: [x]\n  a: {}\n-\n- |\n  \"\n", r#"[{"a":{},"b":["x"]},null,"\"\n"]"#),
        (
            "[1.10, '1', 99999999999999999999, True, ~]",
            r#"[1.10,"1",99999999999999999999,true,null]"#,
        ),
        ("[0x1F, +1, .5, .inf, 010, no, <<]", r#"[31,1,0.5,".inf","010","no","<<"]"#),
        ("[&a {b: 1}, {<<: *a}, !!binary /w==]", r#"[{"b":1},{"b":1},{"$base64":"/w=="}]"#),
    ] {
        for text in [format!("a: {list}"), format!("{{\"a\": {json}}}")] {
            assert_eq!(read("", &text).unwrap().values[&b"a"[..]], json, "{text}");
        }
    }
}

#[test]
fn a_merge_key_adds_the_names_that_a_map_lacks() {
    for (text, expected) in [
        ("a: 1\n<<: {a: 2, b: 2, c: 2}\nc: 3", "p/a=1 p/b=2 p/c=3"),
        ("<<: [{a: 1}, {a: 2, b: 2}]", "p/a=1 p/b=2"),
        ("<<: {a: {b: 1}}\na: {c: 2}", "p/a/c=2"),
        ("a: &a {x: 1}\nb: &b {<<: *a}\nc: {<<: *b}", "p/a/x=1 p/b/x=1 p/c/x=1"),
        ("a: &a\nb: {<<: *a, c: 1}", "p/a= p/b/c=1"),
        ("'<<': {a: 1}\n<<: {b: <<}", "p/<</a=1 p/b=<<"),
        ("<<: text", "p/<<=text"),
        ("!!str <<: {a: 1}", "p/<</a=1"),
        (r#"{"<<": {"a": 1}}"#, "p/<</a=1"),
    ] {
        assert_eq!(keys(text), expected, "{text}");
    }
}

#[test]
fn several_documents_are_named() {
    let text = "---\npassword: x\n---\n---\nspring:\n  config.activate: {on-profile: dev}\n---\n";
    let expected = "\
the input has 2 documents, so choose one with --document N:
  1: has \"password\"
  2: spring.config.activate.on-profile is \"dev\"";
    assert_eq!(read("", text).unwrap_err(), expected);
    assert!(read("", "a: 1\n---\na: 2").unwrap_err().contains("--document"));
    assert!(read("", r#"{"a": 1} {"b": 2}"#).unwrap_err().contains("--document"));
    assert_eq!(keys("---\na: 1\n---\n"), "p/a=1");
}

#[test]
fn the_way_a_file_was_saved_makes_no_difference() {
    for text in ["a: 1\nb: |\n  x\n  y\n", "{\n\"a\": 1,\n\"b\": \"x\\ny\\n\"\n}\n"] {
        let crlf = text.replace('\n', "\r\n");
        for saved in [text, &crlf, &format!("\u{feff}{text}"), text.trim_end(), crlf.trim_end()] {
            assert_eq!(keys(saved), "p/a=1 p/b=x\\ny\\n", "{saved:?}");
        }
    }
    for empty in ["", "\u{feff}", "# nothing\n", "---\n", "{}", "[]", "a: {}"] {
        assert_eq!(keys(empty), "", "{empty:?}");
    }
}

#[test]
fn dumps_are_read_without_their_leased_keys_and_folders() {
    let consul = r#"[{"key": "p/", "flags": 0, "value": ""},
        {"key": "p/a", "flags": 4, "value": "/w=="}, {"key": "p/b", "flags": 0, "value": ""}]"#;
    let etcd = r#"{"header": {"cluster_id": 14841639068965178418, "revision": 4}, "count": 3,
        "kvs": [{"key": "cC9h", "value": "/w=="}, {"key": "cC9i"}, {"key": "cC9j", "lease": 7}]}"#;
    let listed = r#"{"key":"p/a","value_base64":"/w==","mod_revision":2,"lease":null}
        {"key_base64":"cC9i","value":"","mod_revision":3,"lease":null}
        {"key":"p/c","value":"up","mod_revision":4,"lease":"1f"}"#;
    let slurped = format!("[{}]", listed.replace('\n', ","));
    for text in [consul, etcd, listed, &slurped] {
        assert_eq!(keys(text), "p/a=\\xff p/b=");
        assert_eq!(read("", text).unwrap().skipped.len(), 1);
        assert!(read("q", text).unwrap_err().contains("outside of the prefix \"q/\""));
    }
    assert_eq!(read("", consul).unwrap().dropped_flags, 1);
    assert_eq!(keys(r#"[{"key": "p/a", "value": "YQ=="}]"#), "p/a=a");
}

#[test]
fn invalid_input_is_refused_with_its_cause() {
    let long_key = format!("{{\"{}\": 1}}", "k".repeat(limits::KEY_BYTES_MAX + 1));
    let long_value = format!("a: {}", "v".repeat(limits::VALUE_BYTES_MAX + 1));
    for (text, cause) in [
        ("a: {b: 1}\na: {c: 1}", "duplicate key \"a\" at line 2"),
        ("{\"a\": 1,\n\"a\": 1}", "duplicate key \"a\" at line 2"),
        ("a/b: 1\na: {b: 1}", "duplicate key \"a/b\""),
        ("a: [!!binary '!']", "invalid base64"),
        ("a: {<<: [defaults]}", "a merge key needs maps"),
        ("a: {<<: [[{b: 1}]]}", "a merge key needs maps"),
        ("a: {<<: {b: 1}, <<: {b: 2}}", "duplicate merge key"),
        ("a: {<<: {b: 1}, b: 2, b: 3}", "duplicate key \"b\""),
        ("a: &a {<<: *a}", "recursion limit"),
        ("a: !vault x", "!vault"),
        ("a: {$base64: '!'}", "invalid base64"),
        ("a: 'b", "invalid YAML"),
        ("<% if a %>\nb: 1", "render its ERB"),
        ("version: @project.version@", "quote a value that begins with"),
        ("a:\n\tb: 1", "indented with a tab"),
        ("{\"a\": 1", "invalid JSON"),
        ("{\"a\": 1} x", "invalid JSON"),
        ("a=1", "expected a map"),
        ("'': 1", "empty"),
        ("_locks/a: 1", "belong to quorumd"),
        (&long_key, "longer than 4096 bytes"),
        (&long_value, "longer than 1048576 bytes"),
        (r#"[{"key": "a", "value": "8080"}]"#, "not text in base64"),
        (r#"[{"key": "a", "value": "db.example"}]"#, "invalid base64"),
        (r#"[{"key": "YQ==", "value": "YQ==", "mod_revision": 2}]"#, "item 1"),
        (r#"{"key": "a", "mod_revision": 2}"#, "--keys-only"),
        (r#"{"header": {"revision": 2}, "kvs": [{"key": "YQ=="}]}"#, "--keys-only"),
        (r#"{"header": {"revision": 2}, "kvs": [], "more": true}"#, "--limit"),
    ] {
        let error = read("", text).unwrap_err();
        assert!(error.contains(cause), "{cause}: {error}");
    }
    assert!(read("_locks/", "").is_err() && read("app/*", "").is_err());
}

fn read_file(name: &str, bytes: &[u8]) -> Result<Source, String> {
    format::read(name.as_ref(), bytes, None, &Prefix::new(b"")?)
}

/// Checks that the file has only this key, however it was saved.
#[track_caller]
fn assert_sets(name: &str, text: &str, key: &'static str, value: &'static str) {
    for saved in [text, &format!("\u{feff}{text}\n").replace('\n', "\r\n")] {
        let values = read_file(name, saved.as_bytes()).unwrap().values;
        assert_eq!(values, Values::from([(key.into(), value.into())]), "{name}: {saved:?}");
    }
}

#[test]
fn an_env_file_is_read_without_expansion() {
    for (text, value) in [
        ("# it's\n\n export\tA = b: c  # d", "b: c"),
        ("A=#b#c=5$\\n", "#b#c=5$\\n"),
        ("A='${B}'", "${B}"),
        ("A= # empty", ""),
        ("A=' $b\\n\n# c\\' # d", " $b\\n\n# c\\"),
        (r#"A="\"\\\$\`\n\d'\$B""#, "\"\\$`\n\\d'$B"),
        ("A=\"b\\\nc\n\nD=é\"", "bc\n\nD=é"),
        ("A=1\nA=2", "2"),
    ] {
        for name in [".env", "app/.env.local", "APP.ENV"] {
            assert_sets(name, text, "A", value);
        }
    }
    let warnings = read_file(".env", b"A='\n'\nA=2").unwrap().line_warnings;
    assert_eq!(warnings, ["line 3 overrides an earlier value of \"A\""]);
}

#[test]
fn a_value_that_dotenv_libraries_read_differently_gets_a_warning() {
    let warnings =
        |text| read_file(".env", format!("\nA={text}").as_bytes()).unwrap().line_warnings;
    for (text, value, cause) in [
        ("b#c", "b#c", "comment"),
        ("b\u{a0}", "b\u{a0}", "space"),
        (r"'it\'s \'b\''", "it's 'b'", "keep"),
        (r#""b\tc""#, "b\tc", "keep"),
        (r#""it\'s""#, r"it\'s", "with its backslash"),
        (r"'C:\'", r"C:\", "with its backslash"),
    ] {
        assert_sets(".env", &format!("A={text}"), "A", value);
        let warning = warnings(text).concat();
        assert!(warning.starts_with("line 2: \"A\"") && warning.contains(cause), "{text}");
    }
    for text in ["5$ # ${B}", r"C:\new", r"'$2y$`b`#\n'", r#""it's\n#""#] {
        assert!(warnings(text).is_empty(), "{text}");
    }
}

#[test]
fn properties_are_read_as_java_reads_them() {
    for (text, key, value) in [
        ("! b\n # c\\\n a.b = \"${c}\" # d ", "a.b", "\"${c}\" # d "),
        ("a:=b", "a", "=b"),
        ("a b: c", "a", "b: c"),
        ("a", "a", ""),
        (r"a\ \=\\=\ \t\q\\", "a =\\", " \tq\\"),
        ("a=b,\\\n   #c\\", "a", "b,#c"),
        (r"a=é\u00e9\uD83D\ude00", "a", "éé😀"),
        ("a=1\ra=2", "a", "2"),
    ] {
        assert_sets("a.properties", text, key, value);
    }
    assert_eq!(read_file("a.properties", b"a=\xe9").unwrap().values[&b"a"[..]], "é");
}

#[test]
fn json_and_yaml_are_read_under_other_names() {
    for name in [".env", ".env.yaml", "a.properties", "a.toml"] {
        assert_sets(name, "a: b=c", "a", "b=c");
        assert_sets(name, r#"{"a": 1}"#, "a", "1");
    }
}

#[test]
fn an_unreadable_file_is_refused_with_its_line_or_format() {
    for (name, bytes, cause) in [
        (".env", &b"A='\n'\nB"[..], "line 3: expected NAME=value"),
        (".env", b"A=`b\nc`", "line 1: the value begins with a backtick"),
        (".env", b"\nA=db://$B/c", "line 2: the value seems to refer to a variable"),
        (".env", b"A=\"\\t${B}\"", "line 1: the value seems to refer to a variable"),
        (".env", b"A B=1", "line 1: expected NAME=value"),
        (".env", b"A=\"b: c", "line 1: the closing quote"),
        (".env", b"A='b\nC='d'", "line 1: text follows"),
        (".env", b"A=b\\\nC=d", "line 1: the value ends with a backslash"),
        (".env", b"\nA=\xe9", "line 2: not valid UTF-8"),
        ("a.properties", b"\na=C:\\users", "line 2: \\u needs"),
        ("a.properties", b"a=\\ud83d", "surrogate"),
        ("a.properties", b"=b", "line 1: the name is empty"),
        ("a.properties", b"a\0=\0b\0", "save it as UTF-8"),
        ("a.properties", b"\xff\xfea\0=\0\x00\xd8", "not valid UTF-16"),
        ("a.properties", b"a=1\n#---\na=2", "--document"),
        ("a.toml", b"a = \"b: c\"", "TOML"),
        ("-", b"[a]\nb = 1", "TOML"),
        ("-", b"A=1", "*.env"),
        ("a.json", b"// a\n{}", "line 1 has a comment"),
        ("a.jsonc", b"// a\n{}", "line 1 has a comment"),
        ("-", b"// a\n{\n\"a\": 1\n}", "remove its comments"),
        ("-", b"{\"a\": \"//\",\n\"b\": 1 /* c */}", "line 2 has a comment"),
        ("-", b"{\"a\": 1, # b\n}", "line 1 has a comment"),
    ] {
        let error = read_file(name, bytes).unwrap_err();
        assert!(error.contains(cause), "{cause}: {error}");
    }
}

fn check_beginning(name: &str, text: &str) -> Result<(), String> {
    beginning::check(text, format::Format::of_path(name.as_ref()), None, &Prefix::new(b"")?)
}

#[test]
fn no_beginning_of_a_valid_file_is_refused() {
    let listed = r#"{"key":"a","value":"],\"","mod_revision":3,"lease":null}"#;
    let other = listed.replace("\"a\"", "\"b\"");
    let yaml = "%YAML 1.2\n---\nd: &d\n  x: 1\ne:\n  <<:\n  -\n    y: 2\n  - *d\n? long\n  name\n\
        : \"one\n\n  two\n  three\n  four\"\nf: [1,\n  2,\n  3]\n\
        g: |\n  a: b: c\nh: !!binary\n  /wA=\n";
    for (name, text) in [
        ("-", r#"{"a": -1.5e3, "b": {"c": [1, {"d": "\ud83d\ude00"}], "e": {"$base64": "/wA="}}}"#),
        ("-", r#"{"count": 1, "header": {"revision": 1}, "kvs": [{"key": "YQ==", "value": ""}]}"#),
        ("-", r#"[{"key": "a", "flags": 0, "value": "/w=="}, {"key": "b", "value": "YQ=="}]"#),
        ("-", &format!("{listed}\n{other}\n")),
        ("-", "- key: a\n  value: /w==\n  flags: 0\n- key: b\n  value: YQ==\n"),
        ("-", "key: a\nvalue: b\nmod_revision: 1\n---\nkey: b\nvalue: b\nmod_revision: 1\n"),
        ("-", yaml),
        ("a.yaml", "{a: 1,\n b: 2,\n c: 3,\n d: 4,\n e: 5}\n"),
        ("a.env", "A=1\r\nB=\"one\ntwo\nthree\nfour\"\nC=3\n"),
        ("a.env", yaml),
        ("a.toml", yaml),
        ("a.properties", "a=1\nb=\\u00\\\n  e9\n"),
    ] {
        let prefix = Prefix::new(b"").unwrap();
        format::read(name.as_ref(), text.as_bytes(), None, &prefix).expect(text);
        for end in 0..=text.len() {
            assert_eq!(check_beginning(name, &text[..end]), Ok(()), "{}", &text[..end]);
        }
    }
}

#[test]
fn a_wrong_file_is_refused_by_its_beginning() {
    for (name, start, line, cause) in [
        ("-", "", "{\"level\":\"info\"}\n", "choose one with --document"),
        ("-", "[", "{\"level\":\"info\"},", "item 1 of the list"),
        ("-", "{", "\"a\":1,", "duplicate key"),
        ("-", "", "[INFO] started\n", "invalid JSON"),
        ("-", "", "Jan 9 web1 cron: job: started\n", "invalid YAML"),
        ("-", "", "id,name,price\n", "expected a map"),
        ("-", "", "- item\n", "item 1 of the list"),
        ("-", "", "a: 1\n", "duplicate key"),
        ("-", "", "A=1\n", "*.env"),
        ("a.env", "", "request served\n", "line 1: expected NAME=value"),
        ("a.properties", "", "a=\\user\n", "line 1"),
        ("a.toml", "", "a = 1\n", "TOML"),
    ] {
        let error = check_beginning(name, &(start.to_owned() + &line.repeat(20))).expect_err(line);
        assert!(error.contains(cause), "{line}: {error}");
    }
}

#[test]
fn a_new_key_counts_as_reviewed_unless_its_deletion_may_be_lost() {
    let plan = Plan::new(&read("", "new: 1").unwrap(), &[], 9, Extra::Keep).unwrap();
    let mut diff = quorumd_client::messages::DiffAnswer::default();
    diff.revision = 9;
    assert_eq!(plan.check_reviewed(7, &diff), Ok(()));
    diff.compacted = true;
    assert!(plan.check_reviewed(7, &diff).unwrap_err().contains("may have been deleted"));
}

#[test]
fn only_unchanged_keys_guard_an_import() {
    let source = read("", "same: 1\nchanged: 2").unwrap();
    let store = [stored("changed", "1"), stored("extra", ""), stored("same", "1")];
    let mut plan = Plan::new(&source, &store, 7, Extra::Keep).unwrap();
    plan.guard_unchanged(&source, &store);
    assert_eq!(plan.guards, [(Bytes::from("same"), 3)]);
}

#[test]
fn pruning_spares_leased_and_internal_keys() {
    let source = read("", "same: 1\nchanged: \"a\\nB\\nc\"\nnew: 3\nquorumd-reboot: x").unwrap();
    assert_eq!(source.skipped[&b"quorumd-reboot"[..]], Skip::Internal);
    let store = [
        stored("changed", "a\nb\nc"),
        stored("extra", "4"),
        Record { lease: Some(HexId(1)), ..stored("leased", "") },
        stored("quorumd-once/job", ""),
        stored("same", "1"),
    ];
    assert_eq!(Plan::new(&source, &store, 7, Extra::Keep).unwrap().changes.len(), 2);
    let plan = Plan::new(&source, &store, 7, Extra::Prune).unwrap();
    let expected = "\
update changed
  - b\\n
  + B\\n
create new
  + 3
delete extra
skip leased (attached to a lease)
skip quorumd-once/job (belongs to quorumd)
skip quorumd-reboot (belongs to quorumd)
dry run: would create 1, update 1, delete 1; unchanged 1; compared with revision 7";
    assert_eq!(report::text(&plan, &Outcome::DryRun), expected);
    let applied = serde_json::to_value(Report::new(&plan, &Outcome::Applied(vec![4]))).unwrap();
    assert_eq!(applied["changes"][0], serde_json::json!({"action": "update", "key": "changed"}));

    let refusal = |text| Plan::new(&read("", text).unwrap(), &store, 7, Extra::Prune).unwrap_err();
    assert!(refusal("leased: 1").contains("lease 1"));
    assert!(refusal("unrelated: 1").contains("would delete them all"));
}

#[test]
fn batches_fit_a_transaction() {
    let sizes = |count, value: Vec<u8>| {
        let new = Some(Bytes::from(value));
        let change = |_| Change { key: "k".into(), old: None, new: new.clone(), revision: 0 };
        let changes: Vec<Change> = (0..count).map(change).collect();
        for batch in batches(&changes, 128, super::plan::BATCH_BYTES_MAX)
            .iter()
            .filter(|batch| batch.len() > 1)
        {
            let json = serde_json::to_vec(&transaction(batch, |_| u64::MAX)).unwrap();
            assert!(json.len() <= limits::REQUEST_BYTES_MAX);
        }
        batches(&changes, 128, super::plan::BATCH_BYTES_MAX)
            .iter()
            .map(|batch| batch.len())
            .collect::<Vec<_>>()
    };
    assert_eq!(sizes(300, Vec::new()), [128, 128, 44]);
    assert_eq!(sizes(3, vec![0xff; 500_000]), [2, 1]);
    assert_eq!(sizes(2, vec![0; 500_000]), [1, 1]);
}

#[test]
fn only_names_that_are_read_back_become_files() {
    let check = |names: &[&str]| {
        let entry = |name: &&str| (Bytes::from(name.to_string()), Bytes::new());
        paths::check(b"out", &names.iter().map(entry).collect())
    };
    assert_eq!(check(&["a", "a.new", "b/c", "b/..d", ".env"]), Ok(()));
    assert!(check(&["a", "a-b", "a/b/c"]).unwrap_err().contains("both a file and a directory"));
    let (long, deep) = ("n".repeat(256), "n/".repeat(2_030) + "n");
    for name in ["..", "a/../b", "./a", "/a", "a/", "", "a\0", "a/.GIT/config", &long, &deep] {
        assert!(check(&[name]).is_err(), "{name:?}");
    }
}
