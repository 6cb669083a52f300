//! Reads a command and its scripts, to decide whether it uses the paths that it is given.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use quorumd_supervisor::process_group::SEARCH_PATH;

use super::command::{CONTENT_VARIABLE, FILE_VARIABLE, PLACEHOLDER};

/// Number of bytes of a script that are read.
const SCRIPT_BYTES_MAX: u64 = 1024 * 1024;
/// Number of files that are read for one check command.
const SCRIPTS_MAX: usize = 64;
/// Commands that neither read the variables of a reload nor pass them to a program that might.
const PLAIN_COMMANDS: [&str; 10] =
    ["systemctl", "nginx", "kill", "pkill", "cat", "date", "echo", "set", "touch", "true"];
const SHELLS: [&str; 3] = ["sh", "bash", "dash"];

/// Where a check command looks for the new content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CheckKind {
    /// At the path of the file, as `nginx -t` does.
    InPlace,
    /// At the path that the command is given.
    Staged,
}

impl CheckKind {
    /// Looks for the placeholder and the variable in the arguments, in the files that they name,
    /// and in the scripts that those scripts name. The rendered `file` is not read, or else a value
    /// could switch off its own check.
    pub(super) fn of(argv: &[String], file: &Path) -> Self {
        let mut seen = BTreeSet::from([file.to_owned()]);
        let arguments = argv.iter().filter(|it| it.starts_with('/')).map(PathBuf::from);
        let mut paths: Vec<PathBuf> = arguments.chain(named_files(&argv.join(" "))).collect();
        let mut is_told = mentions(argv, CONTENT_VARIABLE);
        while !is_told
            && seen.len() <= SCRIPTS_MAX
            && let Some(path) = paths.pop()
        {
            let Some(text) = seen.insert(path.clone()).then(|| read(&path)).flatten() else {
                continue;
            };
            let lines = code_lines(&text).map(|it| it.split_once(" #").map_or(it, |it| it.0));
            let code = lines.collect::<Vec<_>>().join("\n");
            is_told = code.contains(CONTENT_VARIABLE);
            if text.starts_with("#!") {
                paths.splice(..0, named_files(&code).into_iter().filter(|it| is_script(it)));
            }
        }
        if is_told { Self::Staged } else { Self::InPlace }
    }
}

/// Returns true if one run of a reload command certainly serves several files. A program inherits
/// the variables through any number of scripts, so an unknown program counts as one that reads
/// them: a surplus reload is harmless, but a lost one is not.
pub(super) fn serves_all_files(argv: &[String]) -> bool {
    let code = match argv {
        [program, ..] if is_one_of(&PLAIN_COMMANDS, program) => Some(String::new()),
        [shell, flag, code, ..] if is_one_of(&SHELLS, shell) && flag == "-c" => Some(code.clone()),
        [shell, script, ..] if is_one_of(&SHELLS, shell) => read(&Path::new("/").join(script)),
        [script, ..] => read(Path::new(script)).filter(|text| is_for_a_shell(text)),
        [] => None,
    };
    code.is_some_and(|code| {
        let is_named = |variable: &str| mentions(argv, variable) || code.contains(variable);
        !is_named(FILE_VARIABLE) && !is_named(CONTENT_VARIABLE) && has_only_plain_commands(&code)
    })
}

/// Splits shell code wherever a command can begin. Quotes are ignored, which only adds commands.
fn has_only_plain_commands(code: &str) -> bool {
    let mut code = code_lines(code).collect::<Vec<_>>().join("\n").replace(">&", ">");
    while let Some(begin) = code.rfind("$(") {
        let Some(length) = code[begin..].find(')') else { return false };
        let inner = code[begin + 2..begin + length].to_owned();
        code.replace_range(begin..=begin + length, "$_");
        code.extend(["\n", &inner]);
    }
    code.split(['\n', ';', '&', '|', '(', ')', '`']).all(|command| {
        let mut words = command.split_whitespace();
        let program = words.find(|word| !["exec", "if", "then", "else", "fi"].contains(word));
        program.is_none_or(|program| is_one_of(&PLAIN_COMMANDS, program))
    })
}

/// Returns true if an argument has the placeholder or the variable.
fn mentions(argv: &[String], variable: &str) -> bool {
    argv.iter().any(|argument| argument.contains(PLACEHOLDER) || argument.contains(variable))
}

/// Returns true for one of the names, alone or in a directory of the search path.
fn is_one_of(names: &[&str], program: &str) -> bool {
    let (directory, name) = program.rsplit_once('/').unwrap_or(("/bin", program));
    names.contains(&name) && SEARCH_PATH.split(':').any(|it| it == directory)
}

fn is_for_a_shell(script: &str) -> bool {
    let first = script.strip_prefix("#!").and_then(|it| it.lines().next()).unwrap_or_default();
    let interpreter = first.split_whitespace().find(|word| !is_one_of(&["env"], word));
    interpreter.is_some_and(|it| is_one_of(&SHELLS, it))
}

fn is_script(path: &Path) -> bool {
    let mut start = [0; 2];
    File::open(path).is_ok_and(|mut file| file.read_exact(&mut start).is_ok()) && &start == b"#!"
}

/// Returns the regular files that the words of shell code name, by their absolute paths or as
/// programs in the search path.
fn named_files(code: &str) -> Vec<PathBuf> {
    let words = BTreeSet::from_iter(code.split(|c: char| " \t\n;&|()`'\"=".contains(c)));
    let find = |word| {
        SEARCH_PATH.split(':').map(|it| Path::new(it).join(word)).find(|path| path.is_file())
    };
    words.into_iter().filter_map(find).collect()
}

fn code_lines(script: &str) -> impl Iterator<Item = &str> {
    script.lines().filter(|line| !line.trim_start().starts_with('#'))
}

/// Returns the beginning of a regular file. Opening a pipe or a device could block.
fn read(path: &Path) -> Option<String> {
    let file = path.is_file().then(|| File::open(path).ok())??;
    let mut bytes = Vec::new();
    file.take(SCRIPT_BYTES_MAX).read_to_end(&mut bytes).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::{CheckKind, serves_all_files};

    fn argv(words: &[&str]) -> Vec<String> {
        words.iter().map(|&word| word.to_owned()).collect()
    }

    #[test]
    fn a_reload_is_shared_only_if_all_of_its_commands_are_known() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("reload");
        let script = path.to_str().unwrap();
        for (code, is_shared) in [
            ("set -e\n# Reloads.\nnginx -t 2>&1 && exec /usr/bin/systemctl reload nginx", true),
            ("kill -HUP $(cat /run/app.pid) >> /var/log/reloads", true),
            ("echo $QUORUMD_FILE", false),
            ("hook", false),
            ("/opt/systemctl", false),
            ("echo \"a #\"; \"$(dirname \"$0\")/hook\"", false),
            ("echo $(hook)", false),
            ("echo `hook`", false),
            ("$(cat /etc/hook)", false),
            ("if true; then . /etc/hook; fi", false),
            ("run-parts /etc/hooks", false),
        ] {
            fs::write(&path, format!("#!/usr/bin/env bash\n{code}\n")).unwrap();
            for words in [&["/bin/sh", "-c", code][..], &["/bin/sh", script], &[script]] {
                assert_eq!(serves_all_files(&argv(words)), is_shared, "{words:?}: {code}");
            }
        }
        fs::write(&path, "#!/usr/bin/python3\n").unwrap();
        assert!(!serves_all_files(&argv(&[script])));
        assert!(!serves_all_files(&argv(&["/usr/bin/systemctl", "reload", "app@{}"])));
        assert!(serves_all_files(&argv(&["/usr/bin/systemctl", "reload", "app"])));
    }

    #[test]
    fn a_check_is_staged_if_a_nested_script_reads_the_content() {
        let home = tempfile::tempdir().unwrap();
        let [outer, inner] = ["outer", "inner"].map(|name| home.path().join(name));
        fs::write(&outer, format!("#!/bin/sh\n{} {}", outer.display(), inner.display())).unwrap();
        for (text, file, kind) in [
            ("#!/bin/sh\ncmp $QUORUMD_FILE $QUORUMD_CONTENT", Path::new("/f"), CheckKind::Staged),
            ("#!/bin/sh\nnginx -t # not $QUORUMD_CONTENT", Path::new("/f"), CheckKind::InPlace),
            ("data with QUORUMD_CONTENT", Path::new("/f"), CheckKind::InPlace),
            ("#!/bin/sh\nQUORUMD_CONTENT", &inner, CheckKind::InPlace),
        ] {
            fs::write(&inner, text).unwrap();
            assert_eq!(CheckKind::of(&argv(&[outer.to_str().unwrap()]), file), kind, "{text}");
        }
    }
}
