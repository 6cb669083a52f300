//! Decides which names of keys can be paths of files.

use super::keys::{Values, shown};
use crate::output_file::TEMPORARY;

/// The start of the name of a file that an interrupted export of version 0.8.0 has left.
const FORMER_TEMPORARY: &str = ".quorumctl-export-";
/// The file that marks a directory until an export has written all of it. The name begins like
/// [`FORMER_TEMPORARY`], so no version takes it for a key.
pub(super) const INCOMPLETE: &str = ".quorumctl-export-incomplete";
/// `NAME_MAX` of Linux.
const FILE_NAME_BYTES_MAX: usize = 255;
/// `PATH_MAX` of Linux, less room for a temporary name.
const PATH_BYTES_MAX: usize = 4_096 - 64;

const VERSION_CONTROL: &str = ".git .gitattributes .github .gitignore .gitkeep .gitlab-ci.yml \
                               .gitmodules .hg .hgignore .svn";

/// Returns true for the files and directories that are never keys: those of version control, such
/// as `.git` and `.gitignore`, and what an interrupted export has left.
pub(super) fn is_ignored(file_name: &[u8]) -> bool {
    // Some file systems ignore case, and a key must not become a hook in `.GIT` there.
    let name = file_name.to_ascii_lowercase();
    [TEMPORARY, FORMER_TEMPORARY].iter().any(|start| name.starts_with(start.as_bytes()))
        || VERSION_CONTROL.split(' ').any(|known| name == known.as_bytes())
}

/// Checks that each name is a path below `directory` which an import reads back as the same name.
pub(super) fn check(directory: &[u8], values: &Values) -> Result<(), String> {
    for name in values.keys() {
        let mut folders = (0..name.len()).filter(|at| name[*at] == b'/').map(|at| &name[..at]);
        let problem = match folders.find(|folder| values.contains_key(*folder)) {
            Some(file) => Some(format!("{} would be both a file and a directory", shown(file))),
            None if directory.len() + name.len() > PATH_BYTES_MAX => {
                Some(format!("the path would be longer than {PATH_BYTES_MAX} bytes"))
            }
            None => name.split(|byte| *byte == b'/').find_map(file_name_problem),
        };
        if let Some(problem) = problem {
            let name = shown(name);
            return Err(format!("{name} cannot be a file: {problem}. Export to JSON or YAML"));
        }
    }
    Ok(())
}

fn file_name_problem(part: &[u8]) -> Option<String> {
    Some(match part {
        b"" => "a part of its path is empty".to_owned(),
        b"." | b".." => format!("its path contains {}", shown(part)),
        _ if part.contains(&0) => "it contains a NUL byte".to_owned(),
        _ if is_ignored(part) => format!("an import would ignore {}", shown(part)),
        _ if part.len() > FILE_NAME_BYTES_MAX => {
            format!("a part of its path is longer than {FILE_NAME_BYTES_MAX} bytes")
        }
        _ => return None,
    })
}
