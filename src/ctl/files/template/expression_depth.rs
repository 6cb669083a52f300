//! Refuses a template with an expression that is too deep to compile.
//!
//! minijinja limits the nesting of brackets, but not a chain such as `a + b + c`, in which each
//! operator adds a level. Its compiler takes a time that grows with the square of that depth. The
//! items of a list are side by side, so a list can have any length.

const TEMPLATE_OPERATORS_MAX: usize = 2_000;

use super::source::{pieces, tokens};

/// Checks the expressions of a template, and leaves syntax errors to minijinja.
pub(super) fn check(text: &str) -> Result<(), String> {
    let mut line = 1;
    for piece in pieces(text) {
        if is_too_deep(piece.code()) {
            return Err(format!(
                "line {line}: an expression has more than {TEMPLATE_OPERATORS_MAX} operators: \
                 split it with `set`"
            ));
        }
        line += piece.inner.matches('\n').count();
    }
    Ok(())
}

/// The number of operators above the content of an open bracket, and in its deepest item so far.
struct Bracket {
    outside: usize,
    deepest: usize,
}

fn is_too_deep(code: &str) -> bool {
    let mut brackets: Vec<Bracket> = Vec::new();
    let mut depth = 0;
    tokens(code).any(|(_, token)| {
        match token {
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
            ")" | "]" | "}" => depth = depth.max(brackets.pop().map_or(0, |it| it.deepest)),
            "+" | "-" | "*" | "/" | "%" | "~" | "|" | "." => depth += 1,
            "and" | "or" | "not" | "if" | "in" | "is" => depth += 1,
            _ => {}
        }
        depth > TEMPLATE_OPERATORS_MAX
    })
}

#[cfg(test)]
mod tests {
    use super::TEMPLATE_OPERATORS_MAX;
    use quorumd_base::limits::TEMPLATE_BYTES_MAX;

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
