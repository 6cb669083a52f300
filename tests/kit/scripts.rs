//! Runs all golden scripts of a folder. The script tests of all folders use it.

use std::path::Path;

/// Runs the scripts in `folder`, a path from the root of the tested package, in the order of their
/// names. `runner` makes a new runner for each. Returns the number of scripts.
///
/// Prints the name of each script first, so that the output of a failure shows which one failed.
pub fn run_all<R: goldenscript::Runner>(folder: &str, runner: impl Fn() -> R) -> usize {
    let mut paths: Vec<_> = Path::new(folder)
        .read_dir()
        .expect("the folder of the scripts exists")
        .map(|entry| entry.expect("the folder of the scripts can be listed").path())
        .collect();
    paths.sort();
    for path in &paths {
        eprintln!("script {}", path.display());
        goldenscript::run(&mut runner(), path)
            .unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    }
    paths.len()
}
