//! Refuses a template with an expression that is too deep to compile.
//!
//! minijinja limits the nesting of brackets, but not a chain such as `a + b + c`, in which each
//! operator adds a level. Its compiler takes a time that grows with the square of that depth. The
//! items of a list are side by side, so a list can have any length.

use std::ops::Range;

use quorumd_base::limits::TEMPLATE_OPERATORS_MAX;

/// Checks the expressions of a template, and leaves syntax errors to minijinja. Returns the
/// position of each tag, with its delimiters.
pub(super) fn check(text: &str) -> Result<Vec<Range<usize>>, String> {
    let mut tags = Vec::new();
    let mut rest = text;
    while let Some((_, tag)) = rest.split_once('{') {
        let after = match tag.split_at_checked(1) {
            Some(("#", comment)) => Some(comment.split_once("#}").map_or("", |(_, after)| after)),
            Some(("%", code)) if is_statement(code, "raw") => Some(skip_raw(code)),
            Some(("%" | "{", code)) => skip_code(code),
            _ => Some(tag),
        };
        rest = after.ok_or_else(|| {
            let line = text[..text.len() - tag.len()].lines().count();
            format!(
                "line {line}: an expression has more than {TEMPLATE_OPERATORS_MAX} operators: \
                 split it with `set`"
            )
        })?;
        tags.push(text.len() - tag.len() - 1..text.len() - rest.len());
    }
    Ok(tags)
}

/// Returns true if `code`, which follows a `{%`, is only the word `name`.
fn is_statement(code: &str, name: &str) -> bool {
    let is_padding = |letter: char| letter.is_ascii_whitespace() || matches!(letter, '-' | '+');
    let after = code.trim_start_matches(is_padding).strip_prefix(name);
    after.is_some_and(|after| after.trim_start_matches(is_padding).starts_with("%}"))
}

fn skip_raw(text: &str) -> &str {
    let mut statements = text.match_indices("{%").map(|(at, _)| &text[at + 2..]);
    statements.find(|code| is_statement(code, "endraw")).unwrap_or("")
}

/// The number of operators above the content of an open bracket, and in its deepest item so far.
struct Bracket {
    outside: usize,
    deepest: usize,
}

/// Returns the text after the tag that `code` is in, or `None` if an expression is too deep.
fn skip_code(mut code: &str) -> Option<&str> {
    let mut brackets: Vec<Bracket> = Vec::new();
    let mut depth = 0;
    while depth <= TEMPLATE_OPERATORS_MAX {
        let (token, rest) = code.split_at(token_length(code));
        code = rest;
        match token {
            "" => return Some(rest),
            "(" | "[" | "{" => {
                depth += 1;
                brackets.push(Bracket { outside: depth, deepest: depth });
            }
            "," => {
                if let Some(bracket) = brackets.last_mut() {
                    bracket.deepest = bracket.deepest.max(depth);
                    depth = bracket.outside;
                }
            }
            ")" | "]" | "}" => match brackets.pop() {
                Some(bracket) => depth = depth.max(bracket.deepest),
                None => return Some(rest),
            },
            "+" | "-" | "*" | "/" | "%" | "~" | "|" | "." => depth += 1,
            "and" | "or" | "not" | "if" | "in" | "is" => depth += 1,
            _ => {}
        }
    }
    None
}

/// Returns the length in bytes of the string, word or single character at the start of `code`.
pub(super) fn token_length(code: &str) -> usize {
    let is_in_word = |letter: char| letter.is_ascii_alphabetic() || letter == '_';
    let mut letters = code.chars();
    match letters.next() {
        Some(quote @ ('"' | '\'')) => {
            while let Some(letter) = letters.next().filter(|letter| *letter != quote) {
                if letter == '\\' {
                    letters.next();
                }
            }
        }
        Some(first) if is_in_word(first) => letters = code.trim_start_matches(is_in_word).chars(),
        _ => {}
    }
    code.len() - letters.as_str().len()
}

#[cfg(test)]
mod tests {
    use quorumd_base::limits::{TEMPLATE_BYTES_MAX, TEMPLATE_OPERATORS_MAX};

    use crate::files::template::check;

    #[test]
    fn a_long_chain_is_refused_with_its_line() {
        for link in ["+1", "~'}}'", "|e", ".a", "[0]", "(1, 2)", " or 1", " if 1", " is odd()"] {
            let chain = link.repeat(TEMPLATE_OPERATORS_MAX + 1);
            for form in ["{{ a@ }}", "{% set b = [{1: {}}, a@] %}", "{%raw%}{#{%endraw%}{{ a@ }}"] {
                let error = check(&format!("it's\n{}", form.replace('@', &chain))).unwrap_err();
                assert!(error.starts_with("line 2: an expression has more"), "{link}: {error}");
            }
        }
        let half = "+1".repeat(TEMPLATE_OPERATORS_MAX / 2);
        assert!(check(&format!("{{{{ [1{half}, 1]{half} }}}}")).is_err());
        assert_eq!(check(&format!("{{{{ 1{half}{half} }}}}")), Ok(()));
    }

    #[test]
    fn text_and_lists_can_have_any_length() {
        let long = "+1".repeat(TEMPLATE_OPERATORS_MAX + 1);
        for form in ["{{ 1 }}{é@", "{# {{ @ #}", "{{ '\\'@' }}", "{%- raw %}{{ @{% endraw %}"] {
            assert_eq!(check(&form.replace('@', &long)), Ok(()), "{form}");
        }
        let items = "(-1.5, 'a'), ".repeat(TEMPLATE_OPERATORS_MAX + 1);
        assert_eq!(check(&format!("{{{{ [{items}] }}}}")), Ok(()));
    }

    #[test]
    fn the_longest_chain_of_branches_fits_the_stack() {
        let branch = "{%elif a%}";
        let branches = branch.repeat(TEMPLATE_BYTES_MAX / branch.len());
        assert_eq!(check(&format!("{{%if a%}}{branches}{{%endif%}}")), Ok(()));
    }
}
