//! Compares generated expressions with Python's Jinja2. Each has the same result, or is an error.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::process::{Command, Stdio};
use std::sync::Arc;

use quorumd_base::Rng;
use serde_json::json;

use super::render;
use crate::files::inputs::Inputs;

const SEED: u64 = 1;
const EXPRESSIONS: usize = 600;

/// Prints the result of each template, or null for an error. The results are no HTML, so `tojson`
/// returns plain text, with its letters unescaped.
const PYTHON: &str = "
import json, sys, jinja2
keys, templates = json.load(sys.stdin)
environment = jinja2.Environment(undefined=jinja2.StrictUndefined)
environment.filters['fromjson'] = json.loads
environment.filters['tojson'] = lambda value: str(
    jinja2.utils.htmlsafe_json_dumps(value, sort_keys=True, ensure_ascii=False))
def render(template):
    try:
        return environment.from_string(template).render(key=keys.__getitem__)
    except Exception:
        return None
json.dump([render(template) for template in templates], sys.stdout)
";

const KEYS: [(&str, &str); 9] = [
    ("address", "db-1.example.com:5432"),
    ("count", "8"),
    ("echoed", "20\n"),
    ("empty", ""),
    ("ports", "[443, 80, 8080]"),
    ("ratio", "0.75"),
    ("site", r#"{"id": 89000012345678901237, "lat": 51.248178375505404, "name": "Zürich"}"#),
    ("switch", "false"),
    ("words", " a b,c&d "),
];

/// The forms of each type, separated by semicolons: the simple ones, then those with operands.
/// `$T`, `$N`, `$B` and `$L` stand for text, a number, a boolean and a list.
const FORMS: [(char, &str, &str); 4] = [
    (
        'T',
        "key('address');key('count');key('echoed');key('empty');key('ratio');key('switch');\
         key('words');(key('site') | fromjson).name;((key('site') | fromjson).id + 1) | string;\
         '100';'b'",
        "$T ~ $N;$T + $T;$T | upper;$T | title;$T | trim;$T | replace(' ', '_');$T | urlencode;\
         $T | default('x', true);$T.strip();$T.lower();$T[1:];$T[:-1];$L | join(',');$N | string;\
         $L | tojson;$T | tojson;'%s:%s' | format($T, $N);'{}-{}'.format($T, $N);\
         $T if $B else $T;$T or $T;$T.split(':')[0];$T | indent(2)",
    ),
    (
        'N',
        "key('count') | int;key('echoed') | int;key('ratio') | float;(key('site') | fromjson).lat;\
         0;3;100;-7;2.5",
        "$N + $N;$N - $N;$N * 3;$N / 4;$N // 3;$N % 7;$N | abs;$N | round(1);$N | int;$T | int(0);\
         $T | float(0.0);$T | length;$L | length;$L | sum;[$N, $N] | max;[$N, $N] | min;\
         $N if $B else $N;$T.count('a')",
    ),
    (
        'B',
        "true;false",
        "$N < $N;$N <= $N;$N > $N;$N >= $N;$N == $N;$N != $N;$T < $T;$T == $T;$N < $N <= $N;\
         $T in $T;$N in $L;$T not in $L;not $B;$B and $B;$B or $B;$N is odd;$N is divisibleby(4);\
         $N is gt($N);$T is string;$T is not number;$T.startswith('d');$T.isdigit();$L < $L",
    ),
    (
        'L',
        "key('ports') | fromjson;key('address').split('.');range(3) | list;[]",
        "[$N, $N];[$T, $T];$L + $L;$L | sort;$L | reverse | list;$L | unique | list;$L[1:];\
         $L | select('gt', $N) | list;$L | reject('eq', $T) | list;$L | map('string') | list;\
         $T.split(',');(key('site') | fromjson).keys() | list;\
         (key('site') | fromjson).items() | map('last') | list",
    ),
];

fn pick<T: Copy>(rng: &mut Rng, items: &[T]) -> T {
    items[rng.below(items.len() as u64) as usize]
}

/// Returns an expression of this type. Some operands are text instead, as if their conversion had
/// been forgotten, and some lack their brackets.
fn expression(rng: &mut Rng, wanted: char, depth: u64) -> String {
    let (_, simple, compound) = FORMS.into_iter().find(|(name, ..)| *name == wanted).unwrap();
    let forms = Vec::from_iter(if depth == 0 { simple } else { compound }.split(';'));
    let mut parts = pick(rng, &forms).split('$');

    let mut text = parts.next().unwrap().to_owned();
    for part in parts {
        let wanted = if rng.chance(1, 8) { 'T' } else { part.chars().next().unwrap() };
        let depth = rng.below(depth);
        let operand = expression(rng, wanted, depth);
        text += &if rng.chance(1, 5) { operand } else { format!("({operand})") };
        text += &part[1..];
    }
    text
}

fn python() -> Command {
    let mut python = Command::new("python3");
    python.arg("-B").envs(std::env::var_os("QUORUMD_PYTHON_PACKAGE").map(|it| ("PYTHONPATH", it)));
    python
}

fn render_with_jinja2(templates: &[String]) -> Vec<Option<String>> {
    let mut python = python();
    python.args(["-c", PYTHON]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut python = python.spawn().unwrap();
    let input = json!([BTreeMap::from(KEYS), templates]).to_string();
    python.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    serde_json::from_slice(&python.wait_with_output().unwrap().stdout).unwrap()
}

#[test]
fn an_expression_has_the_result_of_jinja2_or_is_an_error() {
    if !python().args(["-c", "import jinja2"]).output().is_ok_and(|it| it.status.success()) {
        let notice = "NOT TESTED: expressions of templates: Python's Jinja2 is not installed";
        assert!(std::env::var_os("QUORUMD_REQUIRE_PROGRAMS").is_none(), "{notice}");
        // Unlike `eprintln!`, this is shown even if the test passes.
        writeln!(std::io::stderr(), "{notice}").unwrap();
        return;
    }

    let mut rng = Rng::new(SEED);
    let template = |_| {
        let (wanted, ..) = pick(&mut rng, &FORMS);
        format!("{{{{ {} }}}}", expression(&mut rng, wanted, 3))
    };
    let templates: Vec<String> = (0..EXPRESSIONS).map(template).collect();
    let records = KEYS.map(|(key, value)| (key, value.as_bytes()));
    let inputs = Arc::new(Inputs::given(&[], &[""], &records));

    let mut wrong = Vec::new();
    let mut refused = Vec::new();
    for (template, expected) in templates.iter().zip(render_with_jinja2(&templates)) {
        match (render(template, &inputs).map(|it| String::from_utf8(it).unwrap()), expected) {
            (Ok(found), Some(expected)) if found == expected => {}
            (Ok(found), expected) => wrong.push(format!("{template}: {found:?}, not {expected:?}")),
            (Err(error), Some(_)) => refused.push(format!("{template}: {error}")),
            (Err(_), None) => {}
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    // Refusing everything would pass the first check.
    assert!(refused.len() < EXPRESSIONS / 20, "{}", refused.join("\n"));
}
