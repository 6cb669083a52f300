//! Reads the state of a process and the id of the boot from `/proc`.

use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _};

/// The properties of a process or thread in proc_pid_stat(5).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProcessStat {
    /// Such as `R` (running), `S` (sleeping), `D` (waiting for a disk) or `T` (stopped).
    pub state: char,
    pub parent: i32,
    pub group: i32,
    /// Start time in clock ticks since boot. It distinguishes processes that had the same id.
    pub start_ticks: u64,
}

impl ProcessStat {
    /// Reads `/proc/PROCESS/stat`.
    pub fn read(process: impl Display) -> io::Result<Self> {
        // One read has all that is needed. Some callers do this for each process of the host.
        let mut bytes = [0; 1024];
        let length = File::open(format!("/proc/{process}/stat"))?.read(&mut bytes)?;
        Self::parse(&String::from_utf8_lossy(&bytes[..length])).ok_or(ErrorKind::InvalidData.into())
    }

    /// Returns true if the process has ended but was not reaped yet.
    pub fn has_ended(&self) -> bool {
        matches!(self.state, 'Z' | 'X' | 'x')
    }

    fn parse(text: &str) -> Option<Self> {
        // The second field is the name in brackets, which may contain spaces and brackets itself.
        let mut fields = text.rsplit_once(')')?.1.split_ascii_whitespace();
        Some(Self {
            state: fields.next()?.parse().ok()?,
            parent: fields.next()?.parse().ok()?,
            group: fields.next()?.parse().ok()?,
            // These were the fields 3 to 5, and `starttime` is field 22.
            start_ticks: fields.nth(16)?.parse().ok()?,
        })
    }
}

/// Returns the kernel's id of this boot (random(4)). `ProcSubset=pid` hides it.
pub fn kernel_boot_id() -> io::Result<String> {
    Ok(fs::read_to_string("/proc/sys/kernel/random/boot_id")?.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_with_brackets_and_spaces_does_not_shift_the_fields() {
        let text = "7 (a) S 3 (b)) R 42 7 7 0 -1 4194304 1 2 3 4 5 6 7 8 20 0 1 0 999 1 2 3";
        let stat = ProcessStat { state: 'R', parent: 42, group: 7, start_ticks: 999 };
        assert_eq!(ProcessStat::parse(text), Some(stat));
        assert_eq!(ProcessStat::parse("7 (a) Z 42"), None);
        assert_eq!(ProcessStat::parse(""), None);
    }
}
