//! Compares generated expressions with Python's Jinja2. Each has the same result, or is an error.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::process::{Command, Stdio};
use std::sync::Arc;

use quorumd_base::Rng;
use serde_json::json;

use super::{environment, render};
use crate::files::inputs::Inputs;

const SEED: u64 = 1;
const EXPRESSIONS: usize = 600;

/// Prints the result of each template, or null for an error. The results are no HTML, so `tojson`
/// returns plain text, with its letters unescaped.
const PYTHON: &str = "
import base64, json, sys, jinja2
keys, templates = json.load(sys.stdin)
environment = jinja2.Environment(undefined=jinja2.StrictUndefined)
environment.tests.update(bool=bool, startingwith=str.startswith, endingwith=str.endswith)
environment.tests.update(int=environment.tests['integer'], safe=environment.tests['escaped'])
environment.filters.update(fromjson=json.loads, bool=bool, word=str.strip, split=str.split,
    lines=str.splitlines, zip=zip, chain=lambda one, other: one + other,
    pluralize=lambda count, one, many: one if count == 1 else many,
    b64encode=lambda text: base64.b64encode(text.encode()).decode(),
    b64decode=lambda text: base64.b64decode(text).decode())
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

/// A valid use of each filter, test, method and operator. The operands are in angle quotes.
const USES: &str = "‹-2›|abs;‹'YQ=='›|b64decode;‹'a'›|b64encode;‹[1,2,3]›|batch(‹2›,‹0›)|list;\
    ‹1›|bool;‹'aB'›|capitalize;‹[1]›|chain(‹[2]›)|list;‹[1]›|count;‹''›|d(‹1›,‹true›);\
    ‹1›|default(‹2›);‹{'b':‹1›,'a':2}›|dictsort(by=‹'value'›);‹'<'›|e;‹'<'›|escape;\
    ‹2000›|filesizeformat(‹true›);‹[‹1›,‹2›]›|first;‹'1.5'›|float;‹'%s %s'›|format(‹1›,‹[‹2›]›);\
    ‹'[1]'›|fromjson;‹[{'a':‹1›},{'a':2}]›|groupby(‹'a'›)|map('first')|list;\
    ‹'a\\nb'›|indent(‹2›,first=‹true›);‹'17'›|int(base=‹8›);\
    ‹{'b':‹1›,'a':2}›|items|map('first')|list;‹[‹1›,2]›|join(‹','›);\
    [{'a':‹1›,'b':‹2›}]|join(',',attribute=‹'a'›);‹[‹1›,‹2›]›|last;‹[‹1›]›|length;‹'a'›|lines;\
    ‹'ab'›|list;‹'A'›|lower;‹[‹'a'›]›|map(‹'urlencode'›)|list;[‹1›]|map('default',‹2›)|join;\
    [{'a':‹1›}]|map(attribute=‹'a'›)|join;‹[‹1›,2]›|max;‹[{'a':‹1›},{'a':2}]›|min(attribute=‹'a'›);\
    ‹2›|pluralize('',‹'s'›);‹1›|pprint;‹[‹0›,1]›|reject|list;‹[{'a':‹0›}]›|rejectattr(‹'a'›)|list;\
    ‹'aa'›|replace(‹'a'›,‹'b'›,‹1›);‹[‹1›,2]›|reverse|join;‹1.26›|round(‹1›);‹'a'›|safe;\
    [‹1›]|select('defined')|list;‹[‹1›]›|select(‹'gt'›,‹0›)|list;‹'a,b'›|split(‹','›);\
    ‹[{'a':‹1›}]›|selectattr(‹'a'›,‹'eq'›,‹1›)|list;‹[1,2,3]›|slice(‹2›,‹0›)|list;\
    ‹[‹2›,1]›|sort(reverse=‹true›);‹[‹1›]›|string;‹'<b>a'›|striptags;‹[‹1›]›|sum(start=‹2›);\
    ‹'a b'›|title;‹{'b':[{'d':‹1›,'c':2}],'a':2}›|tojson;‹'xa'›|trim(‹'x'›);‹'a'›|upper;\
    ‹'abc def ghi jkl mno'›|truncate(length=‹9›);‹[‹1›,1]›|unique|list;‹'a b'›|urlencode;\
    ‹{‹'b'›:‹1›,'a':2}›|urlencode;‹'a'›|word;‹[1]›|zip(‹[2]›)|list;‹namespace(a=‹1›)›|attr(‹'a'›);\
    ‹1› is bool;\
    ‹true› is boolean;‹1› is defined;‹4› is divisibleby(‹2›);‹'ab'› is endingwith(‹'b'›);\
    ‹1› is eq(‹1›);‹1› is equalto(‹1›);‹'a'› is escaped;‹2› is even;‹false› is false;\
    ‹1.5› is float;‹'abs'› is filter;‹1› is ge(‹1›);‹1› is greaterthan(‹1›);‹1› is gt(‹1›);\
    ‹1› is in(‹[‹1›]›);‹1› is int;‹1› is integer;‹[]› is iterable;‹1› is le(‹1›);\
    ‹1› is lessthan(‹1›);‹'a'› is lower;‹1› is lt(‹1›);‹{}› is mapping;‹1› is ne(‹1›);\
    ‹none› is none;‹1› is number;‹1› is odd;‹'a'› is safe;‹1› is sameas(1);‹[]› is sequence;\
    ‹'ab'› is startingwith(‹'a'›);‹'a'› is string;‹'odd'› is test;‹true› is true;‹1› is undefined;\
    ‹'A'› is upper;‹'aB'›.capitalize();‹'aa'›.count(‹'a'›);‹[‹1›]›.count(‹1›);\
    ‹'a'›.endswith(‹'a'›);‹'a'›.startswith((‹'b'›,‹'a'›));‹'a'›.find(‹'a'›);‹'a'›.rfind(‹'a'›);\
    ‹'{}{a}'›.format(‹1›,a=‹2›);‹{'a':‹1›}›.get(‹'a'›,‹2›);{}.get('a',‹2›);‹'a'›.isalnum();\
    ‹'a'›.isalpha();‹'a'›.isascii();‹'1'›.isdigit();‹'a'›.islower();‹'1'›.isnumeric();\
    ‹' '›.isspace();‹'A'›.isupper();‹{'b':‹1›,'a':2}›.items()|list;‹'A'›.lower();\
    ‹','›.join(‹[‹'a'›]›);‹dict(b=‹1›,a=2)›.keys()|list;‹{'b':‹1›,'a':2}›.values()|join;\
    ‹'xa'›.lstrip(‹'x'›);‹'ax'›.rstrip(‹'x'›);‹'xa'›.strip(‹'x'›);‹'aa'›.replace(‹'a'›,‹'b'›,‹1›);\
    ‹'a,b,c'›.split(‹','›,‹1›);‹'a'›.splitlines(‹true›);‹'a b'›.title();‹'a'›.upper();\
    '{}'.format(*‹[‹1›]›);'{a}'.format(**‹{'a':‹1›}›);range(‹1›,‹5›,‹2›)|list;\
    ‹[1,2,3]›[‹1›:‹3›:‹1›];‹{'a':1}›[‹'a'›]|default(2);‹1›+‹2›;‹1›-‹2›;‹1›*‹2›;‹1›/‹2›;‹1›//‹2›;\
    ‹1›%‹2›;‹1›**‹2›;-‹1›;‹1›~‹[‹2›]›;‹[‹1›]›==‹[1]›;{'a':‹1›}!={'a':1};‹1›<‹2›<=‹3›;\
    ‹1› not in ‹[‹2›]›;not ‹1›;‹1› and ‹2›;‹0› or ‹2›;‹1› if ‹1› else ‹2›;\
    joiner(‹','›)()";

/// Returns the expression, and then one for each operand, in which that operand is undefined.
fn with_undefined_operands(form: &str) -> Vec<String> {
    let mut forms = vec![form.to_owned()];
    let mut starts = Vec::new();
    for (at, quote) in form.match_indices(['‹', '›']) {
        match quote {
            "‹" => starts.push(at),
            _ => forms.push(format!("{}‹{{}}.typo{}", &form[..starts.pop().unwrap()], &form[at..])),
        }
    }
    forms.iter().map(|it| format!("{{{{ {} }}}}", it.replace('‹', "(").replace('›', ")"))).collect()
}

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

/// Fails unless each template has the result of Jinja2 or is an error. Returns the templates that
/// only Jinja2 accepts, each with its error.
fn refused_templates(templates: &[String]) -> Vec<String> {
    if !python().args(["-c", "import jinja2"]).output().is_ok_and(|it| it.status.success()) {
        let notice = "NOT TESTED: expressions of templates: Python's Jinja2 is not installed";
        assert!(std::env::var_os("QUORUMD_REQUIRE_PROGRAMS").is_none(), "{notice}");
        // Unlike `eprintln!`, this is shown even if the test passes.
        writeln!(std::io::stderr(), "{notice}").unwrap();
        return Vec::new();
    }
    let mut python = python();
    python.args(["-c", PYTHON]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut python = python.spawn().unwrap();
    let input = json!([BTreeMap::from(KEYS), templates]).to_string();
    python.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    let results: Vec<Option<String>> =
        serde_json::from_slice(&python.wait_with_output().unwrap().stdout).unwrap();

    let records = KEYS.map(|(key, value)| (key, value.as_bytes()));
    let inputs = Arc::new(Inputs::given(&[], &[""], &records));
    let mut wrong = Vec::new();
    let mut refused = Vec::new();
    for (template, expected) in templates.iter().zip(results) {
        match (render(template, &inputs), expected) {
            (Ok(found), Some(expected)) if found == expected => {}
            (Ok(found), expected) => wrong.push(format!("{template}: {found:?}, not {expected:?}")),
            (Err(error), Some(_)) => refused.push(format!("{template}: {error}")),
            (Err(_), None) => {}
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    refused
}

#[test]
fn an_expression_has_the_result_of_jinja2_or_is_an_error() {
    let mut rng = Rng::new(SEED);
    let template = |_| {
        let (wanted, ..) = pick(&mut rng, &FORMS);
        format!("{{{{ {} }}}}", expression(&mut rng, wanted, 3))
    };
    let refused = refused_templates(&Vec::from_iter((0..EXPRESSIONS).map(template)));
    // Refusing everything would pass the comparison.
    assert!(refused.len() < EXPRESSIONS / 20, "{}", refused.join("\n"));
}

#[test]
fn every_filter_test_and_method_treats_undefined_values_as_jinja2_does() {
    // Only this output lists the filters and tests.
    let listed = format!("{:?}", environment(&Arc::new(Inputs::given(&[], &[], &[]))));
    let (tests, filters) = listed.split_once("tests: ").unwrap().1.split_once("filters: ").unwrap();
    for (list, before) in [(tests, " is "), (filters, "|")] {
        for name in list.split('"').filter(|it| it.starts_with(char::is_alphabetic)) {
            assert!(USES.contains(&format!("{before}{name}")), "{name} has no use");
        }
    }

    let templates = Vec::from_iter(USES.split(';').flat_map(with_undefined_operands));
    let refused = refused_templates(&templates);
    assert!(refused.iter().all(|it| it.contains("typo` is undefined")), "{}", refused.join("\n"));
    assert!(refused.len() < templates.len() / 20, "{}", refused.join("\n"));
}
