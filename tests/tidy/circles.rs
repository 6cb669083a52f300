//! Checks the imports between the files of one folder. In a circle, each file imports all others,
//! directly or through the others, so that none can be understood alone.

use std::collections::{BTreeMap, BTreeSet};

use crate::Violation;
use crate::paths::named;
use crate::source::Source;

/// Largest number of files in a circle.
const CIRCLE_FILES_MAX: usize = 8;

/// Files with a type whose methods are spread over its folder, by topic. The type has a field for
/// each topic and each topic extends the type, so the circle through such a file may be larger.
const SPREAD_TYPES: &[&str] = &["src/raft/core.rs", "src/replica/core.rs", "src/state/machine.rs"];

/// For each file, the files that it imports.
type Imports<'a> = BTreeMap<&'a str, BTreeSet<&'a str>>;

/// Reports large circles, and shared tools of the API that import a handler.
pub fn check(sources: &[Source]) -> Vec<Violation> {
    let imports = imports(sources);
    let reached: Imports<'_> = imports.keys().map(|&it| (it, reach(&imports, it))).collect();
    let mut violations = Vec::new();
    for (file, others) in &reached {
        let circle: Vec<_> = others.iter().filter(|it| reached[*it].contains(file)).collect();
        let is_one_type = circle.iter().any(|it| SPREAD_TYPES.contains(it));
        if circle.len() > CIRCLE_FILES_MAX && circle[0] == file && !is_one_type {
            let text = format!("move what these files share below them: a circle of {circle:?}");
            violations.push(Violation::new(file, 1, text));
        }
        let is_handler =
            |it: &&&str| it.strip_prefix("src/api/").is_some_and(|it| !it.contains('/'));
        if file.starts_with("src/api/shared/")
            && let Some(handler) = others.iter().find(is_handler)
        {
            violations.push(Violation::new(file, 1, format!("a shared tool needs {handler}")));
        }
    }
    violations
}

/// Returns the path of a file's module below `crate`.
fn module_of(source: &Source) -> Vec<String> {
    let path = source.path.trim_end_matches(".rs").trim_end_matches("/mod");
    path.split('/').skip(1).map(str::to_owned).collect()
}

fn imports(sources: &[Source]) -> Imports<'_> {
    let modules: BTreeMap<_, _> = sources.iter().map(|it| (module_of(it), it)).collect();
    // Each module, and each name that its parent exports from it, with the file that it leads to.
    let mut owners = modules.clone();
    let mut imports = Imports::new();
    for (module, &source) in &modules {
        let (name, folder) = module.split_last().expect("a file has a name");
        let Some(parent) = modules.get(folder) else { continue };
        for mut used in named(&parent.production_code, name) {
            let Some(item) = used.segments.pop() else { continue };
            let owner = modules.get(&[module.clone(), used.segments].concat()).unwrap_or(&source);
            owners.entry([folder, &[item]].concat()).or_insert(owner);
            imports.entry(&parent.path).or_default().insert(&owner.path);
        }
    }
    for (module, source) in &modules {
        let imported = imports.entry(&source.path).or_default();
        for (root, base) in [("crate", &module[..0]), ("super", &module[..module.len() - 1])] {
            for used in named(&source.production_code, root) {
                let path = [base, &used.segments].concat();
                let owner = (1..=path.len()).rev().find_map(|length| owners.get(&path[..length]));
                let beside = owner.filter(|owner| owner.folder() == source.folder());
                // A path such as `pub(in crate::cli)` names the folder around, and imports nothing.
                let is_around = |it: &Source| {
                    it.path.strip_suffix("mod.rs").is_some_and(|it| source.path.starts_with(it))
                };
                let beside = beside.filter(|owner| !is_around(owner));
                imported.extend(beside.map(|owner| owner.path.as_str()));
            }
        }
    }
    imports
}

/// Returns `start` and all files that it imports, directly or through others.
fn reach<'a>(imports: &Imports<'a>, start: &'a str) -> BTreeSet<&'a str> {
    let (mut reached, mut next) = (BTreeSet::new(), vec![start]);
    while let Some(file) = next.pop() {
        if reached.insert(file) {
            next.extend(&imports[file]);
        }
    }
    reached
}

#[cfg(test)]
mod tests {
    use super::check;
    use crate::source::Source;

    /// Counts the violations of files that each import the next, whose number replaces `N`.
    fn ring(files: usize, import: &str) -> usize {
        let file = |n: usize| {
            let code = import.replace('N', &((n + 1) % files).to_string());
            Source::new(&format!("src/cli/f{n}.rs"), &code)
        };
        let exports: String = (0..files).map(|n| format!("pub use f{n}::T{n};")).collect();
        let sources = (0..files).map(file).chain([Source::new("src/cli/mod.rs", &exports)]);
        check(&sources.collect::<Vec<_>>()).len()
    }

    #[test]
    fn a_ninth_file_in_a_circle_fires_however_it_is_imported() {
        for import in ["use super::fN::TN;", "use crate::cli::{fN};", "use crate::cli::TN;"] {
            assert_eq!((ring(8, import), ring(9, import)), (0, 1), "{import}");
        }
    }

    #[test]
    fn a_shared_tool_that_imports_a_handler_fires() {
        let tool = Source::new("src/api/shared/page.rs", "use crate::api::kv::limit;");
        assert_eq!(check(&[tool, Source::new("src/api/kv.rs", "")]).len(), 1);
    }
}
