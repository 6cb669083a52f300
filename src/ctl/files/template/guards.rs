//! Inserts a check before each instruction that could silently give a wrong value.
//!
//! minijinja has no hook for its operators or calls. A check takes the operands from the stack as a
//! list, and puts them back for the original instruction.

use minijinja::machinery::{Instruction, Instructions, Token};
use minijinja::{Environment, Error, State, Value};

use super::calls::{Check, check_filter, check_method, check_test};
use super::comparisons::check_operator;
use super::source::tokens;

/// An attribute that stands for the value itself.
pub(super) const ITSELF: &str = ".__itself";

/// The checks, which are filters. Each gets the operands, and the name of the operation.
const FILTER: &str = "__filter";
const METHOD: &str = "__method";
const OPERATOR: &str = "__operator";
const TEST: &str = "__test";
/// Tells minijinja to find a filter by its name.
const UNCACHED: u8 = u8::MAX;

pub(super) fn add_to(environment: &mut Environment<'_>) {
    let checks: [(&str, Check); 4] = [
        (FILTER, check_filter),
        (METHOD, check_method),
        (OPERATOR, |state, name, operands| check_operator(state, name, operands)),
        (TEST, check_test),
    ];
    for (filter, check) in checks {
        environment.add_filter(filter, move |state: &mut State, operands: Value, name: &str| {
            check(state, name, &Vec::from_iter(operands.try_iter()?)).map(|()| operands)
        });
    }
}

/// Appends [`ITSELF`] to literals, because the compiler would calculate `"8" * 2` without a check.
/// The items of lists and maps stay constant, so that a long table costs one step.
pub(super) fn without_constants(source: &str) -> Result<String, Error> {
    use Token::{BraceClose, BraceOpen, BracketClose, BracketOpen, Colon, Comma, ParenOpen, Str};
    let mut rewritten = String::new();
    let mut copied = 0;
    for window in tokens(source)?.windows(3) {
        let begins_item = matches!(window[0].0, BraceOpen | BracketOpen | Colon | Comma);
        let ends_item = matches!(window[2].0, BraceClose | BracketClose | Colon | Comma);
        let is_operand = match (&window[1].0, &window[2].0) {
            (_, ParenOpen | Str(_) | Token::String(_)) => false,
            (Str(_) | Token::String(_), _) => !(begins_item && ends_item),
            (token, _) => matches!(token, BracketClose) && !ends_item,
        };
        if is_operand {
            rewritten.extend([&source[copied..window[1].1.end], ITSELF]);
            copied = window[1].1.end;
        }
    }
    Ok(rewritten + &source[copied..])
}

/// Returns the instructions with their checks.
pub(super) fn with_checks<'a>(plain: &Instructions<'a>) -> Instructions<'a> {
    let mut checked = Vec::new();
    let mut addresses = Vec::new();
    for (at, instruction) in (0..).map_while(|at| Some((at, plain.get(at)?))) {
        addresses.push(checked.len() as u32);
        if let Some((check, name, count)) = check_of(instruction) {
            let steps = [
                Instruction::BuildList(count),
                Instruction::LoadConst(name.into()),
                Instruction::ApplyFilter(check, Some(2), UNCACHED),
                Instruction::UnpackLists(1),
            ];
            // Only a call with `*arguments` expects their number on the stack.
            let last = count.map(|_| Instruction::DiscardTop);
            checked.extend(steps.into_iter().chain(last).map(|step| (at, step)));
        }
        if !matches!(instruction, Instruction::GetAttr(name) if *name == &ITSELF[1..]) {
            checked.push((at, instruction.clone()));
        }
    }
    addresses.push(checked.len() as u32);

    let mut instructions = Instructions::new(plain.name(), plain.source());
    for (at, mut instruction) in checked {
        if let Instruction::BuildMacro(_, target, _)
        | Instruction::Iterate(target)
        | Instruction::Jump(target)
        | Instruction::JumpIfFalse(target)
        | Instruction::JumpIfFalseOrPop(target)
        | Instruction::JumpIfTrueOrPop(target) = &mut instruction
        {
            *target = addresses[*target as usize];
        }
        match plain.get_span(at) {
            Some(span) => instructions.add_with_span(instruction, span),
            None => instructions.add_with_line(instruction, plain.get_line(at).unwrap_or(1) as u16),
        };
    }
    instructions
}

/// Returns the check of an instruction, the name to pass to it, and the number of operands.
pub(super) fn check_of<'a>(step: &Instruction<'a>) -> Option<(&'a str, &'a str, Option<usize>)> {
    use Instruction as I;
    let (operator, count) = match *step {
        I::ApplyFilter(name, count, _) => return Some((FILTER, name, count.map(usize::from))),
        I::CallMethod(name, count) => return Some((METHOD, name, count.map(usize::from))),
        I::PerformTest(name, count, _) => return Some((TEST, name, count.map(usize::from))),
        I::CallFunction("joiner" | "range", Some(count)) => ("", count.into()),
        // `a or "default"` is no condition. If its result becomes one, it is checked there.
        I::JumpIfFalse(_) | I::JumpIfFalseOrPop(_) | I::Not => ("if", 1),
        I::Add => ("+", 2),
        I::Mul => ("*", 2),
        I::StringConcat => ("~", 2),
        I::Eq | I::Ne => ("==", 2),
        I::Gt | I::Gte | I::Lt | I::Lte => ("<", 2),
        I::In => ("in", 2),
        // minijinja does not export the type of this operator.
        I::CompareAndPreserve(operator) => match format!("{operator:?}").as_str() {
            "Eq" | "Ne" => ("==", 2),
            "In" | "NotIn" => ("in", 2),
            _ => ("<", 2),
        },
        I::BuildMap(pairs) => ("{}", 2 * pairs),
        I::FastRecurse | I::PushLoop(_) => ("for", 1),
        I::GetItem => ("", 2),
        I::Slice => ("for", 4),
        _ => return None,
    };
    Some((OPERATOR, operator, Some(count)))
}
