//! What templates make of typical values: conversions, comparisons, line breaks and macros.

use std::sync::Arc;

use super::render;
use crate::files::inputs::Inputs;

/// Renders a template in which `v` is the value of a key.
fn with_value(template: &str, value: &str) -> Result<String, String> {
    let inputs = Inputs::given(&["gone", "v"], &[], &[("v", value.as_bytes())]);
    let rendered = render(&format!("{{% set v = key('v') %}}{template}"), &Arc::new(inputs));
    rendered.map(|bytes| String::from_utf8(bytes).unwrap())
}

/// Checks rows of a value, an expression, and its result or a part of its error.
#[track_caller]
fn check(rows: &[(&str, &str, Result<&str, &str>)]) {
    let mut wrong = Vec::new();
    for (value, expression, expected) in rows {
        match (with_value(&format!("{{{{ {expression} }}}}"), value), expected) {
            (Ok(found), Ok(expected)) if found == *expected => {}
            (Err(error), Err(part)) if error.contains(part) => {}
            (found, _) => wrong.push(format!("{expression} with {value:?}: {found:?}")),
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn a_switch_is_read_by_its_meaning() {
    for value in ["false", "False", "no", "OFF", "0", "", "false\n"] {
        check(&[(value, "v | bool", Ok("False"))]);
    }
    for value in ["true", "TRUE", "yes", "on", "1", " true\r\n"] {
        check(&[(value, "v | bool", Ok("True"))]);
    }
    check(&[
        ("false", "1 if v", Err("write `| bool`")),
        ("0\n", "not v", Err("write `| bool`")),
        ("off", "v and 1", Err("write `| bool`")),
        ("no", "1 if v or false", Err("write `| bool`")),
        ("no", "[{'on': v}] | selectattr('on') | list", Err("write `| bool`")),
        ("flase", "v | bool", Err("`bool` needs true, false")),
        ("[0, 2, null]", "v | fromjson | map('bool') | list", Ok("[False, True, False]")),
        ("", "nothing | bool", Err("undefined")),
    ]);
}

#[test]
fn conversions_ignore_the_line_break_of_echo() {
    check(&[
        ("20\n", "v | int * 2", Ok("40")),
        (" 1f\r\n", "v | int(base=16)", Ok("31")),
        ("0.5\n", "v | float * 3", Ok("1.5")),
        ("db:80\n", "v | word", Ok("db:80")),
        ("many\n", "v | int(7)", Ok("7")),
        ("many\n", "v | int", Err("invalid")),
        ("1e60", "v | int", Err("does not fit")),
    ]);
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
        check(&[("8", expression, Err("convert the text with `| int`"))]);
    }
    check(&[
        ("true", "v == true", Err("convert the text with `| bool`")),
        ("true", "v is true", Err("convert the text with `| bool`")),
        ("8080", "80 in v", Err("cannot search for a number in a string")),
        ("null", "v | fromjson < 1", Err("cannot compare none with number")),
        ("", "nothing == 1", Err("undefined")),
        ("", "v < ", Err("syntax error")),
    ]);
    for statement in ["if v > 1 %}{% endif", "for a in [1] if\na < v %}{% endfor", "set a = v > 1"]
    {
        let error = with_value(&format!("\n{{% {statement} %}}"), "8").unwrap_err();
        let line = 2 + statement.matches('\n').count();
        assert!(
            error.starts_with(&format!("line {line}: ")) && error.contains("`| int`"),
            "{error}"
        );
    }
}

#[test]
fn other_comparisons_keep_their_meaning() {
    check(&[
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
    ]);
    let recursive = "{% for a in [1, 2] if a != 1 recursive %}{{ a }}{% endfor %}";
    assert_eq!(with_value(recursive, "").unwrap(), "2");
    let text = "1 < 2 {# a < b #}{% raw %}{{ a < b }}{% endraw %}";
    assert_eq!(with_value(text, "").unwrap(), "1 < 2 {{ a < b }}");
}

#[test]
fn filters_leave_nothing_out() {
    let servers = r#"[{"host": "a", "weight": 1}, {"host": "b"}]"#;
    check(&[
        (servers, "v | fromjson | join(',', attribute='host')", Ok("a,b")),
        (servers, "v | fromjson | map(attribute='hots') | join(',')", Err("undefined")),
        (servers, "v | fromjson | sum(attribute='weight')", Err("undefined")),
        (servers, "v | fromjson | map(attribute='weight', default=2) | sum", Ok("3")),
        ("a", "[v, 'b' if false] | join", Ok("a")),
        ("a\nb\n", "v | indent(2, first=true)", Ok("  a\n  b\n")),
        ("a\nb", "v | indent", Ok("a\n    b")),
        ("ü?>", "v | b64encode", Ok("w7w/Pg==")),
        ("w7w/\nPg==\n", "v | b64decode", Ok("ü?>")),
        ("/w==", "v | b64decode", Err("no UTF-8")),
        ("a!", "v | b64decode", Err("not valid base64")),
    ]);
}

#[test]
fn json_numbers_are_the_stored_ones() {
    for number in ["51.248178375505404", "89000012345678901237", "-9223372036854775809", "2.0"] {
        check(&[
            (number, "v | fromjson", Ok(number)),
            (number, "v | fromjson | tojson", Ok(number)),
        ]);
    }
    check(&[
        (&"9".repeat(50), "v | fromjson", Err("does not fit")),
        (r#"{"a": 1, "a": 2}"#, "(v | fromjson).a", Ok("2")),
        ("1 2", "v | fromjson", Err("not valid JSON")),
        ("", "v | fromjson", Err("not valid JSON")),
    ]);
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
    ] {
        assert_eq!(with_value(template, "").unwrap(), expected, "{template}");
    }
}

#[test]
fn macros_and_the_methods_of_python_work() {
    let template = "\
{% macro server(name, port=80) %}
server {{ name }}:{{ port }}{% if port > 80 %} backup{% endif %}
{% endmacro %}
{% for name, port in (v | fromjson).items() if port != 0 %}
{{ server(name, port) -}}
{% endfor %}
";
    let rendered = with_value(template, r#"{"a": 80, "b": 81, "c": 0}"#);
    assert_eq!(rendered.unwrap(), "server a:80\nserver b:81 backup\n");
    check(&[
        ("p@ss word", "v | urlencode", Ok("p%40ss%20word")),
        (" a,b\n", "v.strip().split(',')[1].upper()", Ok("B")),
        ("{}", "(v | fromjson).get('a', 1)", Ok("1")),
        ("", "key('gone', none) is none", Ok("True")),
        ("2000", "v | int | filesizeformat", Ok("2.0 kB")),
    ]);

    let endless = with_value("{% macro m() %}{{ m() }}{% endmacro %}{{ m() }}", "");
    assert!(endless.unwrap_err().contains("recursion limit"));
}

#[test]
fn a_check_finds_errors_in_branches_that_are_not_taken() {
    let inputs = Arc::new(Inputs::given(&["v"], &["up/"], &[]));
    let errors = |code| {
        let start = "{% set up = 'up/' %}{% set v = key('v') %}{% macro m() %}{% endmacro %}";
        super::check(&format!("{start}{{% if false %}}\n{{{{ {code} }}}}{{% endif %}}"), &inputs)
    };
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
    ] {
        let found = errors(code);
        let is_expected = |it: &String| it.starts_with("line 2: ") && it.contains(part);
        assert!(matches!(&found[..], [it] if is_expected(it)), "{code}: {found:?}");
    }
    assert_eq!(errors("key(up ~ 'a') | int > 1 and key(v) == '1' and keys(up) | first"), [""; 0]);
}
