//! What templates make of typical values: conversions, comparisons, line breaks and macros.

use std::sync::Arc;

use super::{evaluate, message};
use crate::files::inputs::Inputs;

/// The value of `v`, an expression, and its result or a part of its error.
const EXPRESSIONS: &[(&str, &str, Result<&str, &str>)] = &[
    // A switch is read by its meaning.
    ("false", "1 if v", Err("write `| bool`")),
    ("0\n", "not v", Err("write `| bool`")),
    ("off", "v and 1", Err("write `| bool`")),
    ("no", "1 if v or false", Err("write `| bool`")),
    ("no", "[{'on': v}] | selectattr('on') | list", Err("write `| bool`")),
    ("no", "[{'on': v}] | selectattr('on', 'bool') | list", Ok("[]")),
    ("8", "v + 1", Err("`| int`")),
    ("8", "range(v)", Err("`| int`")),
    (r#"{"port": 1}"#, "v.port", Err("`| fromjson`")),
    ("flase", "v | bool", Err("`bool` needs true, false")),
    ("[0, 2, null]", "v | fromjson | map('bool') | list", Ok("[False, True, False]")),
    ("", "nothing | bool", Err("undefined")),
    // Conversions ignore the line break of `echo`.
    ("20\n", "v | int * 2", Ok("40")),
    (" 1f\r\n", "v | int(base=16)", Ok("31")),
    ("0.5\n", "v | float * 3", Ok("1.5")),
    ("db:80\n", "v | word", Ok("db:80")),
    ("many\n", "v | int(7)", Ok("7")),
    ("many\n", "v | int", Err("invalid")),
    ("1e60", "v | int", Err("does not fit")),
    // Only values of one kind are compared.
    ("true", "v == true", Err("convert the text with `| bool`")),
    ("true", "v is true", Err("convert the text with `| bool`")),
    ("8080", "80 in v", Err("cannot search for a number in a string")),
    ("null", "v | fromjson < 1", Err("cannot compare none with number")),
    ("", "nothing == 1", Err("undefined")),
    ("", "v < ", Err("syntax error")),
    ("8", "v | int > 100", Ok("False")),
    ("8", "1 < v | int + 1 <= 9 != 2", Ok("True")),
    ("8", "not v == '8' or 'x' if 1 < 2 and 2 not in [1] else 'y'", Ok("x")),
    ("auto", "v == 8 or v in [8] or v == none or v == true", Ok("False")),
    ("8", "v in [8, '8']", Ok("True")),
    ("8", "[v, '100', 'a'] | sort", Ok("['100', '8', 'a']")),
    ("8", "{v: 1, '100': 2} | dictsort", Ok("[('100', 2), ('8', 1)]")),
    ("8", "v + '.' + v + '.' + v ~ v ~ '-' * 2", Ok("8.8.88--")),
    ("0", "(v or 'x') ~ (v != '' and exists('v') and v is defined)", Ok("0True")),
    ("8", "{'b': 1, 'a': v} | dictsort", Ok("[('a', '8'), ('b', 1)]")),
    ("8", "true is true and 1 is not true and v < 'a'", Ok("True")),
    ("a < b", "v == 'a < b' and '<' in v", Ok("True")),
    ("a", "v is in ['a'] and v is not in(['b']) and v is not none == true", Ok("True")),
    (r#"{"in": 1, "or": 2}"#, "(v | fromjson).in < (v | fromjson).or", Ok("True")),
    ("abc", "v[1 > 2:2] ~ dict(a=1 == 1).a ~ {1 < 2: {}}", Ok("abTrue{True: {}}")),
    // Filters and methods leave nothing out.
    ("a", "[v, 'b' if false] | join", Ok("a")),
    ("a\nb\n", "v | indent(2, first=true)", Ok("  a\n  b\n")),
    ("a\nb", "v | indent", Ok("a\n    b")),
    ("ü?>", "v | b64encode", Ok("w7w/Pg==")),
    ("w7w/\nPg==\n", "v | b64decode", Ok("ü?>")),
    ("/w==", "v | b64decode", Err("no UTF-8")),
    ("a!", "v | b64decode", Err("not valid base64")),
    (SERVERS, "v | fromjson | join(',', attribute='host')", Ok("a,b")),
    (SERVERS, "v | fromjson | map(attribute='hots') | join(',')", Err("undefined")),
    (SERVERS, "v | fromjson | sum(attribute='weight')", Err("undefined")),
    (SERVERS, "v | fromjson | map(attribute='weight', default=2) | sum", Ok("3")),
    ("p@ss word", "v | urlencode", Ok("p%40ss%20word")),
    (" a,b\n", "v.strip().split(',')[1].upper()", Ok("B")),
    ("{}", "(v | fromjson).get('a', 1)", Ok("1")),
    ("", "key('gone', none) is none", Ok("True")),
    ("2000", "v | int | filesizeformat", Ok("2.0 kB")),
    (r#"{"a": 1, "a": 2}"#, "(v | fromjson).a", Ok("2")),
    ("1 2", "v | fromjson", Err("not valid JSON")),
    ("", "v | fromjson", Err("not valid JSON")),
    ("null", "v | fromjson | tojson ~ none | int(1) ~ none | default(2, true)", Ok("null12")),
];
const SERVERS: &str = r#"[{"host": "a", "weight": 1}, {"host": "b"}]"#;

/// Renders a template in which `v` is the value of a key.
#[track_caller]
fn check(value: &str, template: &str, expected: Result<&str, &str>) {
    let inputs = Arc::new(Inputs::given(&["gone", "v"], &[], &[("v", value.as_bytes())]));
    let found = evaluate(&format!("{{% set v = key('v') %}}{template}"), &inputs, 50_000);
    match (found.map_err(|error| message(&error)), expected) {
        (Err(error), Err(part)) if error.contains(part) => {}
        (found, _) => {
            assert_eq!(found.as_deref().map_err(String::as_str), expected, "{template}, {value:?}");
        }
    }
}

fn check_expression(value: &str, expression: &str, expected: Result<&str, &str>) {
    check(value, &format!("{{{{ {expression} }}}}"), expected);
}

#[test]
fn an_expression_has_its_result_or_names_the_remedy() {
    for &(value, expression, expected) in EXPRESSIONS {
        check_expression(value, expression, expected);
    }
    for value in ["false", "False", "no", "OFF", "0", "", "false\n"] {
        check_expression(value, "v | bool", Ok("False"));
    }
    for value in ["true", "TRUE", "yes", "on", "1", " true\r\n"] {
        check_expression(value, "v | bool", Ok("True"));
    }
    for number in ["51.248178375505404", "89000012345678901237", "-9223372036854775809", "2.0"] {
        check_expression(number, "v | fromjson", Ok(number));
        check_expression(number, "v | fromjson | tojson", Ok(number));
    }
    check_expression(&"9".repeat(50), "v | fromjson", Err("does not fit"));
}

#[test]
fn text_is_not_compared_with_a_number() {
    for expression in [
        "v > 100",
        "'8' > 100",
        "100>=v",
        "1 < 2 <= v",
        "v == 8",
        "not(v)!=8.5",
        "v in [8, 9]",
        "8 not in ['auto', v]",
        "[v] == [8]",
        "v > '100'",
        "v < '9'",
        "v * 2",
        "2 * '-0.5'",
        "v + '100\n'",
        "[v] < ['9']",
        "[v, '100'] | sort",
        "[[v, '9']] | map('min') | list",
        "[{'a': v}, {'a': '100'}] | sort(attribute='a')",
        "['b'] > [1]",
        "[v, '1', '100'] | max",
        "{'a': v, 'b': 100} | dictsort(by='value')",
        "[1, v < 9][0]",
        "{'a': v ~ '' < 9}",
        "v.split('.') > [7, 1]",
        "v is gt 100",
        "v is even",
        "v is divisibleby(4)",
        "[v] | select('>', 100) | list",
        "[v, 100] | max",
        "[{'a': v}, {'a': 100}] | sort(attribute='a')",
    ] {
        check_expression("8", expression, Err("convert the text with `| int`"));
    }
    for (statement, line) in [
        ("if v > 1 %}{% endif", 2),
        ("for a in [1] if\na < v %}{% endfor", 3),
        ("set a = v > 1", 2),
    ] {
        let error = format!("line {line}: invalid operation: cannot compare text with a number");
        check("8", &format!("\n{{% {statement} %}}"), Err(&error));
    }
}

#[test]
fn none_does_not_become_text() {
    let filtered = ["urlencode", "truncate", "join", "list", "int"].map(|it| format!("n | {it}"));
    let others =
        ["{'a': n} | urlencode", "[n] | map('urlencode')", "'ab' | join(n)", "''.join(n)", "n[1:]"];
    for code in filtered.iter().map(String::as_str).chain(others) {
        check("", &format!("{{% set n = {{}}.get('typo') %}}{{{{ {code} }}}}"), Err("is none"));
    }
    let formatted = ["'{}'.format(n)", "'{a}'.format(a=n)", "'%s' | format(n)"];
    let joined = ["'a' ~ n", "[1, n] | join", "''.join(['a', n])"];
    for code in [formatted, joined, ["n", "n | default(1)", "n or n"]].concat() {
        check("", &format!("{{% set n = {{}}.get('typo') %}}{{{{ {code} }}}}"), Err("is none"));
    }
    check("", "{% for a in none %}{% endfor %}", Err("is none"));
}

#[test]
fn only_a_line_without_text_disappears() {
    for (template, expected) in [
        ("{% for a in 'ab' %}\n{{ a }}{% if a == 'b' %}!{% endif %}\n{% endfor %}\n", "a\nb!\n"),
        ("a {# why #}\nb{##}\r\n  {# gone #}\nc", "a \nb\r\nc"),
        ("  {% if 1 %}{% set a = 1 %}\n  a\n  {% endif %}{# end #}\nb", "  a\nb"),
        ("{% if 1 %} \t\na\n{% endif %} {# end #} \r\nb", "a\nb"),
        ("{% if 1 %}\ra\r{% endif %}\rb", "a\rb"),
        ("{% for a in 'ab' %}\n{{ a }}{% if 1 %},{% endif -%}\n{% endfor %}\nc", "a,b,c"),
        ("{% set a %} {% endset %}\n[{{ a }}]", "[ ]"),
        ("a:\n  {% if 1 %}b: 1{% endif %}\nc", "a:\n  b: 1\nc"),
        ("{% for a in 'ab' %}- {{ a }}\n{% endfor %}\nc", "- a\n- b\nc"),
        ("x:\n  {% for a in 'ab' %}- {{ a }}\n  {% endfor %}\nc", "x:\n- a\n- b\nc"),
        ("a{% if 0 %}\nb\n{% endif %}\nc", "a\nc"),
        ("{% if 1 %}a{% else %}\nb\n{% endif %}\nc", "a\nc"),
        ("[\n{%- for a in 'ab' %}\n{{ a }}\n{%- endfor %}\n]", "[\na\nb\n]"),
        ("{%- set a = 1 %}\na{% if a -%}\nb{% endif -%}\nc", "abc"),
        ("{% set a %}b{% endset %}\n{% macro m() %}c{% endmacro %}\n{{ a }}{{ m() }}", "bc"),
        ("{% raw %}{{ a }}{% endraw %}\n{% raw %}\nb\n{% endraw %}\nc", "{{ a }}\nb\nc"),
        ("{% for a in [1, 2] if a != 1 recursive %}{{ a }}{% endfor %}", "2"),
        ("{% for a in [[]] recursive %}<{{ loop(a) }}>{% endfor %}", "<>"),
        ("1 < 2 {# a < b #}{% raw %}{{ a < b }}{% endraw %}", "1 < 2 {{ a < b }}"),
    ] {
        check("", template, Ok(expected));
    }
}

#[test]
fn macros_work_and_no_template_is_endless() {
    let template = "\
{% macro server(name, port=80) %}
server {{ name }}:{{ port }}{% if port > 80 %} backup{% endif %}
{% endmacro %}
{% for name, port in (v | fromjson).items() if port != 0 %}
{{ server(name, port) -}}
{% endfor %}
";
    check(r#"{"a": 80, "b": 81, "c": 0}"#, template, Ok("server a:80\nserver b:81 backup\n"));
    check("", "{% macro m() %}{{ m() }}{% endmacro %}{{ m() }}", Err("recursion limit"));
    let endless = "{% for a in range(9999) %}{% for b in range(9999) %}{% endfor %}{% endfor %}";
    check("", endless, Err("more steps than a rendering may"));
}

fn errors(template: &str) -> Vec<String> {
    let start = "{% set up = 'up/' %}{% set v = key('v') %}{% macro m() %}{% endmacro %}";
    super::check(&format!("{start}{template}"), &Arc::new(Inputs::given(&["v"], &["up/"], &[])))
}

#[test]
fn a_check_finds_errors_in_branches_that_are_not_taken() {
    let ended = "{% for key, keys in c %}{% endfor %}{% with key = 1 %}{% endwith %}\
        {% macro n(key) %}{% endmacro %}";
    for (code, part) in [
        ("v | lowr", "no filter `lowr`"),
        ("[v] | map('lowr')", "no filter `lowr`"),
        ("v is blank", "no test `blank`"),
        ("[v] | selectattr('a', 'blank')", "no test `blank`"),
        ("getv('v')", "no function `getv`"),
        ("key('w', v | lower)", "neither in `keys`"),
        ("exists('x' ~ up)", "neither in `keys`"),
        ("keys('u')", "not under `prefixes`"),
        ("100 <= key(up ~ m(), '1')", "`| int`"),
        ("v == 1 or true", "`| int`"),
        ("v is gt(v | int)", "`| int`"),
        ("v in [1, 2]", "`| int`"),
        ("key('typo' if c else 'v')", "typo"),
        ("key(up[0] or 'up' ~ ('typo' if c else '/'))", "uptypo"),
        ("key('typo', 'a' if c else 'b')", "typo"),
        ("key('typo', xs[0])", "typo"),
        ("key('typo', n - 1)", "typo"),
        ("key('typo', [-n, xs[1:], c and n, m(a=n)])", "typo"),
    ] {
        let found = errors(&format!("{ended}{{% if false %}}\n{{{{ {code} }}}}{{% endif %}}"));
        let is_expected = |it: &String| it.starts_with("line 2: ") && it.contains(part);
        assert!(matches!(&found[..], [it] if is_expected(it)), "{code}: {found:?}");
    }
}

#[test]
fn a_check_accepts_what_can_work() {
    for template in [
        "{{ key(up ~ 'a') | int > 1 and key(v) == '1' and keys(up) | first }}",
        "{% macro n(id=0) %}{% if key('v') == id %}{% endif %}{% endmacro %}",
        "{% for key in [m] %}{{ key('a') == 1 }}{% endfor %}",
        "{% macro n() %}{{ keys('a') }}{% endmacro %}{% macro keys(a) %}{% endmacro %}",
        "{% set a = 'v' if c else '-' %}{{ key(a) if a != '-' }}",
        "{{ v == ('a' if c else 0) }}{{ m(v, 1 < c < 3) }}",
    ] {
        assert_eq!(errors(template), [""; 0], "{template}");
    }
}
