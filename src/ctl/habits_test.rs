//! Tests what the command lines of other tools mean here.

use std::ffi::OsString;

use clap::Parser as _;

use super::command::{CommandLine, parse};

fn words(line: &str) -> Vec<OsString> {
    ["quorumctl"].into_iter().chain(line.split(' ')).map(OsString::from).collect()
}

fn meaning(line: &str) -> Result<String, String> {
    let parsed = parse(&mut words(line))?;
    parsed.map(|line| format!("{line:?}")).map_err(|error| error.to_string())
}

#[test]
fn lines_of_other_tools_mean_the_same_as_ours() {
    for (typed, ours) in [
        ("lock l ./job --wait 5 -n --help -- x", "lock l -- ./job --wait 5 -n --help -- x"),
        ("--socket ls lock rm --wait 30 ls", "--socket ls lock rm --wait 30s -- ls"),
        ("lock -w 0.5 -s l job", "lock l --wait 500ms --shared -- job"),
        ("lock -x -n l -c a;b", "lock l --wait 0s -- /bin/sh -c a;b"),
        ("lock -timeout=1m -ttl 15 l job", "lock l --wait 1m --ttl 15s -- job"),
        ("elect e ./job", "elect e -- ./job"),
        ("barrier b --count 2 job", "barrier b --count 2 -- job"),
        ("get --prefix app/", "list app/"),
        (
            "get --limit 2 a --prefix --keys-only --rev=3",
            "list a --limit 2 --keys-only --revision 3",
        ),
        ("kv get -recurse -stale app/", "list app/ --local"),
        ("-w json get k", "get k -o json"),
        ("ls -oyaml", "list -o yaml"),
        ("del ls", "delete ls"),
        ("del app/ --prefix", "delete --prefix app/"),
        ("kv delete -recurse app/", "delete --prefix app/"),
        ("del --prefix= --all", "delete --prefix= --all"),
        ("del -- -r", "delete -- -r"),
        ("set k --json", "put k -- --json"),
        ("put k @file", "put k -- @file"),
        ("watch app/ --prefix --rev 3 --prev-kv", "watch --prefix app/ --from 3 --prev"),
        ("watch --initial a --prefix --exec ls -r", "watch --prefix a --initial --exec ls -r"),
        ("watch k -- ls -r", "watch k --exec ls -r"),
        ("member list -w table", "members list"),
        ("node rm web1", "members remove web1"),
        ("endpoint status --cluster", "status --cluster"),
        ("lease grant 60", "lease grant --ttl 1m"),
        ("lease keep-alive 1f", "lease keepalive 1f"),
        ("snapshot status f", "backup inspect f"),
    ] {
        let ours = CommandLine::try_parse_from(words(ours)).unwrap();
        assert_eq!(meaning(typed), Ok(format!("{ours:?}")), "{typed}");
    }
}

#[test]
fn doubtful_lines_are_refused_with_what_to_type() {
    for (typed, advice) in [
        ("lock -n 3 l job", "--slots"),
        ("lock l --wiat 3 job", "--wait"),
        ("elect e reboot", "--value"),
        ("kv put k @file", "< FILE"),
        ("kv put -cas -modify-index=3 k v", "--if-revision"),
        ("put k v --ttl 5", "--lease"),
        ("--endpoints=a get k", "--socket"),
        ("endpoint health", "doctor"),
        ("del --prefix", "value is required"),
        ("rm -r app", "--prefix"),
        ("del a b", "unexpected argument"),
        ("del a --prefix b", "cannot be used with"),
        ("del a --prefix=false", "cannot be used with"),
        ("kv delete -recurse=false", "unexpected argument"),
    ] {
        let error = meaning(typed).expect_err(typed);
        assert!(error.contains(advice), "{typed}: {error}");
    }
}
