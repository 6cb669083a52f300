//! Writes text files as a tar archive (POSIX.1-1988, "ustar").

/// Size of a header, and of the blocks that contain a file.
const BLOCK: usize = 512;
/// Maximum length of a name in bytes.
const NAME_BYTES_MAX: usize = 100;

/// Returns an archive with these files, each with its name and content. All files get the time
/// `modified`, in seconds since 1970.
pub fn archive(files: &[(String, String)], modified: u64) -> Vec<u8> {
    let mut archive = Vec::new();
    for (name, content) in files {
        assert!(name.len() <= NAME_BYTES_MAX, "the caller chooses short names");
        archive.extend(header(name, content.len(), modified));
        archive.extend(content.as_bytes());
        archive.resize(archive.len().next_multiple_of(BLOCK), 0);
    }
    // Two empty blocks end the archive.
    archive.resize(archive.len() + 2 * BLOCK, 0);
    archive
}

fn header(name: &str, size: usize, modified: u64) -> [u8; BLOCK] {
    let mut header = [0; BLOCK];
    let mut put =
        |at: usize, text: &str| header[at..at + text.len()].copy_from_slice(text.as_bytes());
    put(0, name);
    put(100, "0000600"); // mode
    put(108, "0000000"); // user
    put(116, "0000000"); // group
    put(124, &format!("{size:011o}"));
    put(136, &format!("{modified:011o}"));
    put(148, "        "); // the checksum counts as blanks
    put(156, "0"); // an ordinary file
    put(257, "ustar\0");
    put(263, "00");
    let sum: u32 = header.iter().map(|byte| u32::from(*byte)).sum();
    header[148..155].copy_from_slice(format!("{sum:06o}\0").as_bytes());
    header
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::process::{Command, Stdio};

    use super::archive;

    #[test]
    fn tar_can_read_the_archive() {
        let long = "x".repeat(513);
        let files = [("d/a.txt", "one\n"), ("d/empty", ""), ("d/long", &*long)];
        let files = files.map(|(name, content)| (name.to_owned(), content.to_owned()));
        let archive = archive(&files, 1_700_000_000);
        assert_eq!(archive.len() % 512, 0);
        let tar = |arguments: &[&str]| {
            let mut tar = Command::new("tar");
            let tar = tar.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped());
            let mut tar = tar.spawn().expect("tar(1) is part of every system");
            tar.stdin.take().unwrap().write_all(&archive).unwrap();
            let output = tar.wait_with_output().unwrap();
            assert!(output.status.success());
            String::from_utf8(output.stdout).unwrap()
        };
        assert_eq!(tar(&["-t"]), "d/a.txt\nd/empty\nd/long\n");
        assert_eq!(tar(&["-xO", "d/a.txt", "d/long"]), format!("one\n{long}"));
    }
}
