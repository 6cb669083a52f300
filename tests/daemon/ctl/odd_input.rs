//! Files and values as people type them and editors save them: each is read as it was meant, or a
//! message names the cause and its line.

use std::fs;
use std::io::{BufReader, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::ctl::files::{configure, once};
use crate::support::harness::{Cluster, Node, Options, quorumctl, quorumd};
use crate::support::http::{ask, read_answer, request};

/// Gives a content to the program that reads it, and returns the value or the message.
type Reader = fn(&Node, &[u8]) -> Result<String, String>;

/// Each content with a part of its value or of its message.
#[rustfmt::skip]
const CASES: &[(Reader, &[u8], Result<&str, &str>)] = &[
    (daemon, b"\xef\xbb\xbfcluster: prod",            Ok("cluster: \"prod\"")),
    (daemon, b"---\r\ncluster: prod \t\r",            Ok("cluster: \"prod\"")),
    (daemon, b"cluster : 'prod' # \xc2\xa0",          Ok("cluster: \"prod\"")),
    (daemon, b"cluster: 1.10",                        Ok("cluster: \"1.10\"")),
    (daemon, b"cluster: 0x1F",                        Ok("cluster: \"0x1F\"")),
    (daemon, b"cluster: True",                        Ok("cluster: \"True\"")),
    (daemon, b"cluster: no",                          Ok("cluster: \"no\"")),
    (daemon, b"cluster:",                             Err("f:1:9: `cluster` must be a name")),
    (daemon, b"cluster:prod",                         Err("f:1:8: `cluster` needs a colon and a")),
    (daemon, b"cluster = prod",                       Err("f:1:9: `cluster` needs a colon and a")),
    (daemon, b"Cluster: prod",                        Err("f:1:1: unknown key `Cluster`")),
    (daemon, b"cluster:\xc2\xa0prod",                 Err("f:1:9: a no-break space")),
    (daemon, b"cluster: prod\xe2\x80\x8b",            Err("f:1:14: an invisible character")),
    (daemon, "cluster: “prod”".as_bytes(),            Err("f:1:10: a typographic quote")),
    (daemon, b"cluster: ! 'prod'",                    Ok("cluster: \"prod\"")),
    (daemon, b"c\0l\0",                               Err("f:1:2: the text has a NUL")),
    (daemon, b"cluster: c\n# gr\xfcn",                Err("f:2:5: not valid UTF-8")),
    (setting, b"log:\n\tlevel: warn",                 Err("f:3:1: this line is indented with a")),
    (setting, b"log:\n\xc2\xa0 level: warn",          Err("f:3:1: a no-break space")),
    (setting, b"log:\n  level:warn",                  Err("f:3:8: `level` needs a colon and a")),
    (setting, b"log: {level:warn}",                   Err("f:2:7: `level` needs a colon and a")),
    (setting, b"log: {level: WARN}",                  Err("f:2:14: `log.level` must be one of")),
    (setting, b"log:\n  # level: warn",               Ok("level: Info")),
    (setting, b"data_dir: /d\xc2\xa0",                Ok("f:2:13: a no-break space")),
    (setting, b"socket: {group: 33}",                 Ok("group: Some(\"33\")")),
    (setting, b"socket: {mode: 0600}",                Ok("mode: 384")),
    (setting, b"socket: {mode: 432}",                 Err("f:2:16: `socket.mode` must be text")),
    (setting, b"shutdown_grace: 10",                  Err("f:2:17: `shutdown_grace` must be a")),
    (setting, b"history: {bytes: 64MB}",              Err("f:2:18: `history.bytes` must be a")),
    (setting, b"history:\n  revisions: 1,000",        Err("f:3:14: `history.revisions` must be")),
    (setting, b"history: {revisions: '10'}",          Err("without quotes")),
    (setting, b"```",                                 Err("f:2:1: this line is Markdown")),
    (setting, b"access:\n  # a: {uid: 1, read: a}",   Ok("access: Some([])")),
    (setting, b"access: {a: {uid: 1, read: [*]}}",    Err("f:2:29: a value that begins with *")),
    (arguments, b"10, true, 1.10, 010, 0x1F, 1e3",    Ok("<10><true><1.10><010><0x1F><1e3>")),
    (arguments, b"-1, +1, '', no, 12:30, &n 7, *n",   Ok("<-1><+1><><no><12:30><7><7>")),
    (arguments, b"{}",                                Ok("/.out.quorumd-")),
    (arguments, b"~",                                 Err("yaml:5:2: `each of files.f.check`")),
    (arguments, b"a: b",                              Err("in quotes; found a section")),
    (arguments, b"[a]",                               Err("in quotes; found a list")),
    (template, b"\xef\xbb\xbf{{ key('k') }}",         Ok("<v>")),
    (template, b"{% if 1 %}\r\na\r\n{% endif %}\r\n", Ok("<a\r\n>")),
    (template, b"a\ngr\xfcn",                         Err("line 2: not valid UTF-8")),
    (template, b"\xff\xfea\0\xfc\0",                  Ok("<aü>")),
    (script, b"#!/bin/sh\r\ntrue\r\n",                Err("line 1 has a Windows line end")),
    (script, b"#!/usr/bin/env sh\r\ntrue\r\n",        Err("line 1 has a Windows line end")),
    (script, b"\xef\xbb\xbf#!/bin/sh\n",              Err("line 1 begins with a byte order mark")),
    (script, b"#!/no/sh\n",                           Err("line 1 names the interpreter")),
    (token, b"TOKEN \r\n\r\n",                        Ok("can start")),
    (token, b"\xef\xbb\xbfTOKEN\xc2\xa0",             Ok("can start")),
    (token, b"TOKEN\xe2\x80\x8b",                     Err("the character '\\u{200b}'")),
    (transaction, b"\xef\xbb\xbf{}\r\n",              Ok("then, revision")),
    (transaction, b"\xfe\xff\0{\0}",                  Ok("then, revision")),
    (json_body, b"\xef\xbb\xbf{}\r\n",                Ok("\"succeeded\":true")),
    (put, b"-5",                                      Ok("<-5>")),
    (put, b"--verbose",                               Ok("<--verbose>")),
    (put, b"-- --timeout=30s",                        Ok("<--timeout=30s>")),
    (put, b"- --timeout=30s",                         Ok("<>")),
    (put, b"--timeout 30s",                           Err("there is no value")),
    (put, b"",                                        Err("Write `put KEY \"\"`")),
    (put, b"--timeout=30s",                           Err("\"--timeout=30s\" was read as an")),
    (put, b"--output=json",                           Err("was read as an option")),
    (put, b"--",                                      Err("\"--\" was read as an option")),
    (put, b"--help",                                  Err("\"--help\" was read as an option")),
    (put, b"-V --if-absent",                          Err("\"-V\" was read as an option")),
];

#[test]
fn odd_files_and_values_are_read_as_meant_or_refused_with_their_cause() {
    let cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    let node = &cluster.nodes[0];
    node.put("k", "v").expect(201);
    let mut wrong = Vec::new();
    for (reader, content, expect) in CASES {
        match (reader(node, content), expect) {
            (Ok(found), Ok(part)) | (Err(found), Err(part)) if found.contains(part) => {}
            (found, _) => wrong.push(format!("{}: {found:?}", content.escape_ascii())),
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn a_client_that_sends_everything_before_it_reads_learns_why_it_was_refused() {
    let cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    for (line, mebibytes, code) in [
        ("PUT /v1/kv/_tokens/x", 1, "forbidden"),
        ("PUT /v1/kv/a?lease=1f&unknown=1", 1, "invalid_request"),
        ("PUT /v1/nothing", 1, "no_such_route"),
        ("PUT /v1/backup", 1, "invalid_request"),
        ("PUT /v1/kv/a", 18, "too_large"),
    ] {
        let mut stream = UnixStream::connect(cluster.socket(0)).unwrap();
        stream.write_all(&request(line, &[], &vec![0; mebibytes << 20])).expect(line);
        assert_eq!(read_answer(&mut BufReader::new(stream), false).unwrap().code(), code, "{line}");
    }
}

/// The beginning of `quorumd.yaml`. The value is the configuration with its warnings.
fn daemon(_: &Node, content: &[u8]) -> Result<String, String> {
    let text = [content, b"\nname: a\nmembers: {a: \"h:1\"}"].concat();
    let parsed = quorumd::server::config::parse(&text, Path::new("f"), Path::new("/"));
    let (config, warnings) = parsed.map_err(|error| error.to_string())?;
    Ok(warnings.iter().fold(format!("{config:?}"), |all, warning| format!("{all}\n{warning}")))
}

/// `quorumd.yaml` from its second line.
fn setting(node: &Node, content: &[u8]) -> Result<String, String> {
    daemon(node, &[b"cluster: c\n", content].concat())
}

/// The arguments of a `check` command.
fn arguments(node: &Node, content: &[u8]) -> Result<String, String> {
    let print = "/bin/sh, -c, 'printf \"<%s>\" \"$@\" > HOME/arguments', sh";
    render(node, &format!("key: k, check: [{print},\n {}]", text(content)))?;
    Ok(fs::read_to_string(node.home.join("arguments")).unwrap())
}

fn template(node: &Node, content: &[u8]) -> Result<String, String> {
    save(node, content);
    render(node, "template: input, keys: [k]")
}

fn script(node: &Node, content: &[u8]) -> Result<String, String> {
    save(node, content);
    render(node, "key: k, check: [HOME/input]")
}

/// The token of the loopback port.
fn token(node: &Node, content: &[u8]) -> Result<String, String> {
    save(node, text(content).replace("TOKEN", &"5".repeat(32)).as_bytes());
    let http = "\nhttp: {listen: \"127.0.0.1:7401\", token_file: input}\n";
    let config = node.home.join("http.yaml");
    fs::write(&config, fs::read_to_string(&node.config).unwrap() + http).unwrap();
    run(quorumd().args(["check", "--config"]).arg(config))
}

fn transaction(node: &Node, content: &[u8]) -> Result<String, String> {
    save(node, content);
    run(quorumctl(&node.socket).arg("txn").arg(node.home.join("input")))
}

fn json_body(node: &Node, content: &[u8]) -> Result<String, String> {
    let answer = ask(&node.socket, "POST /v1/txn", &[], content);
    if answer.status == 200 { Ok(answer.text()) } else { Err(answer.text()) }
}

/// The arguments after `quorumctl put KEY`, without any input.
fn put(node: &Node, content: &[u8]) -> Result<String, String> {
    node.put("p", "old");
    let ended =
        run(quorumctl(&node.socket).args(["put", "p"]).args(text(content).split_whitespace()));
    let value = node.get("/v1/kv/p").text();
    assert_eq!(ended.is_err(), value == "old", "{}: {ended:?}", text(content));
    ended.map(|_| format!("<{value}>"))
}

/// Renders one file with these settings, and returns its content.
fn render(node: &Node, settings: &str) -> Result<String, String> {
    fs::write(node.home.join("out"), "old").unwrap();
    configure(
        node,
        &format!("files_directories: [HOME]\nfiles:\n f: {{path: HOME/out, {settings}}}"),
    );
    match once(node) {
        (0, _) => Ok(format!("<{}>", fs::read_to_string(node.home.join("out")).unwrap())),
        (_, message) => Err(message),
    }
}

/// Writes the file `input`, which only its owner can read and run.
fn save(node: &Node, content: &[u8]) {
    let path = node.home.join("input");
    fs::write(&path, content).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o700)).unwrap();
}

fn run(command: &mut Command) -> Result<String, String> {
    let output = command.stdin(Stdio::null()).output().unwrap();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}
