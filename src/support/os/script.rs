//! Explains why a script does not start, where the kernel only says "No such file or directory".

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use super::text::without_byte_order_mark;

/// The kernel reads no more of the first line (execve(2)).
const FIRST_LINE_BYTES_MAX: u64 = 256;

/// Returns what is wrong with the `#!` line of `program`, if it is a script with such a fault.
pub fn script_fault(program: impl AsRef<Path>) -> Option<String> {
    let mut head = Vec::new();
    let file = File::open(find(program.as_ref())?).ok()?;
    file.take(FIRST_LINE_BYTES_MAX).read_to_end(&mut head).ok()?;
    let line = without_byte_order_mark(&head).split(|byte| *byte == b'\n').next()?;
    let line = std::str::from_utf8(line).ok()?.strip_prefix("#!")?;
    if !head.starts_with(b"#!") {
        return Some("line 1 begins with a byte order mark: save the script without it".to_owned());
    }
    if line.contains('\r') {
        return Some("line 1 has a Windows line end (CR LF): save the script with LF".to_owned());
    }
    let interpreter = line.split_ascii_whitespace().next()?;
    let is_missing = !Path::new(interpreter).exists();
    is_missing.then(|| format!("line 1 names the interpreter {interpreter:?}, which is missing"))
}

/// Finds a program as execvp(3) does.
fn find(program: &Path) -> Option<PathBuf> {
    if program.components().count() > 1 {
        return program.is_file().then(|| program.to_owned());
    }
    let directories = std::env::var_os("PATH")?;
    std::env::split_paths(&directories).map(|it| it.join(program)).find(|path| path.is_file())
}
