//! Finds the errors of a template that no value can prevent, in all of its branches.
//!
//! This reads the instructions in order, and tracks what is known about the top of the stack.

use std::collections::BTreeMap;

use minijinja::machinery::{Instruction, Instructions};
use minijinja::{Environment, Error, Value, tests};

use super::comparisons::{mismatch, operator_of};
use super::guards::check_of;
use super::{message, refused};
use crate::files::inputs::Inputs;

#[derive(Clone, Default)]
enum Known {
    /// The result of `key()`.
    Key,
    #[default]
    Nothing,
    /// A number, or a list of numbers.
    Number,
    Text(String),
}

struct Lint<'a> {
    environment: &'a Environment<'a>,
    inputs: &'a Inputs,
    /// How often the template assigns each variable. Macros and their arguments count too.
    assignments: BTreeMap<&'a str, usize>,
    variables: BTreeMap<&'a str, Known>,
    stack: Vec<Known>,
}

/// Returns the errors, each with its line. `inputs` needs only the targets of the entry.
pub(super) fn errors(
    environment: &Environment,
    code: &Instructions,
    inputs: &Inputs,
) -> Vec<String> {
    let all = || (0..).map_while(|at| Some((at, code.get(at)?)));
    let mut assignments = BTreeMap::from([("caller", 0), ("loop", 0)]);
    for (_, instruction) in all() {
        if let Instruction::StoreLocal(name) = instruction {
            *assignments.entry(name).or_default() += 1;
        }
    }

    let mut lint =
        Lint { environment, inputs, assignments, variables: BTreeMap::new(), stack: Vec::new() };
    let describe =
        |at, error| format!("line {}: {}", code.get_line(at).unwrap_or(1), message(&error));
    all().filter_map(|(at, it)| Some(describe(at, lint.read(it).err()?))).collect()
}

impl<'a> Lint<'a> {
    fn read(&mut self, instruction: &Instruction<'a>) -> Result<(), Error> {
        let (name, count) = match *instruction {
            Instruction::CallFunction(name, count) => (name, count.map(usize::from)),
            Instruction::GetAttr(name) | Instruction::StoreLocal(name) => (name, Some(1)),
            Instruction::LoadConst(_) | Instruction::Lookup(_) => ("", Some(0)),
            _ => check_of(instruction).map_or(("", None), |(_, name, count)| (name, count)),
        };
        let mut operands =
            Vec::from_iter((0..count.unwrap_or(0)).map(|_| self.stack.pop().unwrap_or_default()));
        operands.reverse();

        // After an error or any other instruction, nothing is known about the stack.
        let mut stack = std::mem::take(&mut self.stack);
        stack.push(match (instruction, &operands[..]) {
            (Instruction::ApplyFilter(..), _) => self.read_filter(name, &operands)?,
            (Instruction::CallFunction(..), _) => self.read_function(name, &operands)?,
            (Instruction::CallMethod(..) | Instruction::GetAttr(_), _) => Known::Nothing,
            (Instruction::LoadConst(value), _) => constant(value),
            (Instruction::Lookup(name), _) => self.variables.get(name).cloned().unwrap_or_default(),
            (
                Instruction::Add | Instruction::StringConcat,
                [Known::Text(one), Known::Text(two)],
            ) => Known::Text(format!("{one}{two}")),
            (Instruction::Add | Instruction::StringConcat, _) => Known::Nothing,
            // Empty text often stands for "none", with a condition around its use.
            (Instruction::StoreLocal(_), [Known::Text(text)]) if text.is_empty() => return Ok(()),
            (Instruction::StoreLocal(_), [value]) if self.assignments[name] == 1 => {
                self.variables.insert(name, value.clone());
                return Ok(());
            }
            (_, [Known::Key, Known::Number] | [Known::Number, Known::Key])
                if operator_of(name).is_some() =>
            {
                return Err(mismatch(&"".into(), &0.into()));
            }
            (Instruction::PerformTest(..), _) => return self.find("test", name).map(drop),
            _ => return Ok(()),
        });
        // A call with `*arguments` has taken an unknown number of operands.
        self.stack = if count.is_some() { stack } else { Vec::new() };
        Ok(())
    }

    fn read_function(&self, name: &str, arguments: &[Known]) -> Result<Known, Error> {
        match (name, arguments) {
            _ if self.assignments.contains_key(name) => return Ok(Known::Nothing),
            ("exists" | "key", [Known::Text(key), ..]) => {
                drop(self.inputs.key(key).map_err(refused)?)
            }
            ("keys", [Known::Text(prefix)]) => drop(self.inputs.keys(prefix).map_err(refused)?),
            _ => {}
        }
        if name == "key" { Ok(Known::Key) } else { self.find("function", name) }
    }

    fn read_filter(&self, name: &str, arguments: &[Known]) -> Result<Known, Error> {
        match (name, arguments) {
            ("count" | "float" | "int" | "length", _) => Ok(Known::Number),
            ("map", [_, Known::Text(filter), ..]) => self.find("filter", filter),
            ("reject" | "select", [_, Known::Text(test), ..])
            | ("rejectattr" | "selectattr", [_, _, Known::Text(test), ..]) => {
                self.find("test", test)
            }
            _ => self.find("filter", name),
        }
    }

    fn find(&self, kind: &str, name: &str) -> Result<Known, Error> {
        let exists = match kind {
            "filter" => tests::is_filter(&self.environment.empty_state(), name),
            "test" => tests::is_test(&self.environment.empty_state(), name),
            _ => self.environment.globals().any(|(global, _)| global == name),
        };
        if exists {
            Ok(Known::Nothing)
        } else {
            Err(refused(format!("there is no {kind} `{name}`")))
        }
    }
}

fn constant(value: &Value) -> Known {
    let has_only_numbers = || value.try_iter().is_ok_and(|mut all| all.all(|it| it.is_number()));
    match value.as_str() {
        Some(text) => Known::Text(text.to_owned()),
        None if value.is_number() || (value.is_true() && has_only_numbers()) => Known::Number,
        None => Known::Nothing,
    }
}
