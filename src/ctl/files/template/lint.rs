//! Finds the errors of a template that no value can prevent, in all of its branches.
//!
//! This reads the instructions in order, with a sample for each value: a constant is itself, the
//! result of `key()` is text that is marked as safe, and what is not known is undefined.

use std::collections::{BTreeMap, BTreeSet};

use minijinja::machinery::{Instruction as I, Instructions};
use minijinja::{Environment, Error, Value, tests};

use super::comparisons::{mismatch, operator_of};
use super::guards::check_of;
use super::{message, refused};
use crate::files::inputs::Inputs;

/// The samples of an expression, one for each of its branches.
type Samples = Vec<Value>;

const UNKNOWN: Value = Value::UNDEFINED;

#[derive(Default)]
struct Lint<'a> {
    /// How often the template assigns each variable. Macros and their arguments count too.
    assignments: BTreeMap<&'a str, usize>,
    /// The variables of the template, and of each loop, `with` and macro around an instruction.
    scopes: Vec<BTreeMap<&'a str, Value>>,
    /// The top of the stack.
    stack: Vec<Samples>,
    /// The results of the branches that jump to each address.
    branches: BTreeMap<u32, Samples>,
}

/// Returns the errors, each with its line. `inputs` needs only the targets of the entry.
pub(super) fn errors(known: &Environment, code: &Instructions, inputs: &Inputs) -> Vec<String> {
    let all = || (0..).map_while(|at| Some((at, code.get(at)?)));
    let builtins = BTreeMap::from([("caller", UNKNOWN), ("loop", UNKNOWN)]);
    let mut lint = Lint { scopes: vec![builtins], ..Lint::default() };
    let mut macros = BTreeSet::new();
    for (at, step) in all() {
        match *step {
            I::StoreLocal(name) => *lint.assignments.entry(name).or_default() += 1,
            // A macro can call a later one.
            I::BuildMacro(name, start, _) => {
                macros.insert(start);
                lint.scopes[0].insert(name, UNKNOWN);
            }
            // The argument of a macro jumps over its default.
            I::JumpIfFalse(end) if matches!(code.get(at - 1), Some(I::IsUndefined)) => {
                lint.branches.insert(end, vec![UNKNOWN]);
            }
            _ => {}
        }
    }

    let mut errors = Vec::new();
    for (at, step) in all() {
        if let (Some(others), Some(top)) = (lint.branches.remove(&at), lint.stack.last_mut()) {
            top.extend(others);
        }
        if macros.contains(&at) {
            lint.run(&I::PushWith, "", &[]);
            lint.stack.clear();
        }
        let (name, operands) = lint.take_operands(step);
        if let Err(error) = lint.check(step, name, &operands, known, inputs) {
            errors.push(format!("line {}: {}", code.get_line(at).unwrap_or(1), message(&error)));
        }
        let result = lint.run(step, name, &operands);
        lint.stack.extend(result);
    }
    errors
}

impl<'a> Lint<'a> {
    /// Returns the name of the operation, and its operands.
    fn take_operands(&mut self, step: &I<'a>) -> (&'a str, Vec<Samples>) {
        let (name, count) = match *step {
            I::BuildKwargs(pairs) => ("", Some(2 * pairs)),
            I::BuildList(count) | I::BuildTuple(count) => ("", count),
            I::CallFunction(name, count) => (name, count.map(usize::from)),
            I::Div | I::IntDiv | I::Pow | I::Rem | I::Sub => ("", Some(2)),
            I::GetAttr(name) | I::StoreLocal(name) => (name, Some(1)),
            I::Jump(_) | I::JumpIfTrueOrPop(_) | I::Neg => ("", Some(1)),
            I::LoadConst(_) | I::Lookup(_) => ("", Some(0)),
            _ => check_of(step).map_or(("", None), |(_, name, count)| (name, count)),
        };
        // After a statement or a call with `*arguments`, nothing is known about the stack.
        let Some(count) = count else {
            self.stack.clear();
            return (name, Vec::new());
        };
        let mut operands = vec![vec![UNKNOWN]; count.saturating_sub(self.stack.len())];
        operands.extend(self.stack.drain(self.stack.len().saturating_sub(count)..));
        (name, operands)
    }

    /// Returns the result of an instruction, if it has one.
    fn run(&mut self, step: &I<'a>, name: &'a str, operands: &[Samples]) -> Option<Samples> {
        match (step, operands) {
            (I::LoadConst(value), _) => return Some(vec![value.clone()]),
            (I::Lookup(name), _) => return Some(vec![self.variable(name).unwrap_or(UNKNOWN)]),
            (I::CallFunction(..), _) if name == "key" && self.variable(name).is_none() => {
                return Some(vec![Value::from_safe_string(String::new())]);
            }
            (I::ApplyFilter(..), _) if matches!(name, "count" | "float" | "int" | "length") => {
                return Some(vec![0.into()]);
            }
            // If both operands have branches, some of their pairs may be impossible.
            (I::Add | I::StringConcat, [left, right]) if left.len().min(right.len()) == 1 => {
                let pairs = left.iter().flat_map(|one| right.iter().map(move |two| (one, two)));
                let joined = pairs.map(|(one, two)| Some([text(one)?, text(two)?].concat()));
                return Some(joined.map(|it| it.map_or(UNKNOWN, Value::from)).collect());
            }
            (I::CompareAndPreserve(_), [_, right]) => {
                self.stack.extend([right.clone(), vec![UNKNOWN]]);
            }
            (I::Jump(end), [result]) => {
                self.branches.entry(*end).or_default().extend(result.clone())
            }
            (I::JumpIfFalse(_), _) => {}
            (I::JumpIfFalseOrPop(end) | I::JumpIfTrueOrPop(end), _) => {
                self.branches.entry(*end).or_default().push(UNKNOWN);
            }
            (I::PopFrame | I::PopLoopFrame | I::Return, _) => drop(self.scopes.pop()),
            (I::PushLoop(_) | I::PushWith, _) => self.scopes.push(BTreeMap::new()),
            // A condition around its use may rule out empty text, or one of several values.
            (I::StoreLocal(_), [samples]) => {
                let is_sure = self.assignments[name] == 1 && samples.len() == 1;
                let sample = samples.first().filter(|it| is_sure && text(it) != Some(""));
                self.scopes.last_mut()?.insert(name, sample.cloned().unwrap_or(UNKNOWN));
            }
            _ => return Some(vec![UNKNOWN]),
        }
        None
    }

    fn check(
        &self,
        step: &I<'a>,
        name: &str,
        operands: &[Samples],
        known: &Environment,
        inputs: &Inputs,
    ) -> Result<(), Error> {
        let texts = |at: usize| operands.get(at).into_iter().flatten().filter_map(text);
        let find = |kind: &str, name: &str| {
            let exists = match kind {
                "filter" => tests::is_filter(&known.empty_state(), name),
                "test" => tests::is_test(&known.empty_state(), name),
                _ => self.assignments.contains_key(name) || known.globals().any(|it| it.0 == name),
            };
            exists.then_some(()).ok_or_else(|| refused(format!("there is no {kind} `{name}`")))
        };
        let is_mixed = |one: &Samples, other: &Samples| {
            operator_of(name).is_some()
                && one.iter().all(Value::is_safe)
                && other.iter().all(is_numeric)
        };
        match (step, name, operands) {
            (I::CallFunction(..), ..) if self.variable(name).is_some() => Ok(()),
            (I::CallFunction(..), "exists" | "key", _) => {
                texts(0).try_for_each(|key| inputs.key(key).map(drop)).map_err(refused)
            }
            (I::CallFunction(..), "keys", _) => {
                texts(0).try_for_each(|prefix| inputs.keys(prefix).map(drop)).map_err(refused)
            }
            (I::CallFunction(..), ..) => find("function", name),
            (I::ApplyFilter(..), "map", _) => texts(1).try_for_each(|it| find("filter", it)),
            (I::ApplyFilter(..), "reject" | "rejectattr" | "select" | "selectattr", _) => {
                texts(1 + usize::from(name.ends_with("attr"))).try_for_each(|it| find("test", it))
            }
            (I::ApplyFilter(..), ..) => find("filter", name),
            (_, _, [left, right]) if is_mixed(left, right) || is_mixed(right, left) => {
                Err(mismatch(&"".into(), &0.into()))
            }
            (I::PerformTest(..), ..) => find("test", name),
            _ => Ok(()),
        }
    }

    fn variable(&self, name: &str) -> Option<Value> {
        self.scopes.iter().rev().find_map(|scope| scope.get(name)).cloned()
    }
}

/// Returns the text of a constant.
fn text(sample: &Value) -> Option<&str> {
    sample.as_str().filter(|_| !sample.is_safe())
}

/// Returns true for a number, or a list of numbers.
fn is_numeric(sample: &Value) -> bool {
    let has_only_numbers = || sample.try_iter().is_ok_and(|mut all| all.all(|it| it.is_number()));
    sample.is_number() || (sample.is_true() && has_only_numbers())
}
