//! `quorumctl __generator`: reads the unit files and service files, and writes the drop-ins.
//!
//! systemd starts units even if a generator fails, so one bad file must never end the run.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use clap::Args;
use quorumd_supervisor::exit::{FAILED, SUCCESS};
use quorumd_supervisor::fence::Fence;
use quorumd_supervisor::service::file::load;
use quorumd_supervisor::service::owned_units::{FILES, OwnedUnits, STATES};
use quorumd_support::terminal::print_note;

use super::drop_ins::{Host, drop_ins};
use super::names::{mount_points, unit_type};
use super::siblings::wait_for_other_generators;
use super::units::UnitFiles;

/// The output directories that all generators share (systemd.generator(7)).
#[derive(Args, Debug)]
pub(crate) struct Generator {
    normal: PathBuf,
    early: Option<PathBuf>,
    late: Option<PathBuf>,
}

impl Generator {
    /// Returns the exit status.
    pub(crate) fn run(&self) -> u8 {
        wait_for_other_generators();

        let mut host = Host::default();
        for directory in self.unit_directories() {
            read_units(directory, &mut host.files);
        }
        host.running.extend(list(Path::new("/run/quorumd-service")));
        self.read_services(&mut host);

        let mut status = SUCCESS;
        for (path, text) in drop_ins(&host) {
            let path = self.normal.join(path);
            if let Err(error) = write(&path, 0o644, text.as_bytes()) {
                print_note(&format!("cannot write {}: {error}", path.display()));
                status = FAILED;
            }
        }
        status
    }

    /// Returns the directories in rising order of precedence.
    fn unit_directories(&self) -> impl Iterator<Item = &Path> {
        let has_merged_usr = Path::new("/lib").is_symlink();
        let directories = [
            self.late.as_deref(),
            (!has_merged_usr).then_some(Path::new("/lib/systemd/system")),
            Some(Path::new("/usr/lib/systemd/system")),
            Some(Path::new("/usr/local/lib/systemd/system")),
            Some(self.normal.as_path()),
            Some(Path::new("/run/systemd/system")),
            Some(Path::new("/etc/systemd/system")),
            self.early.as_deref(),
        ];
        directories.into_iter().flatten()
    }

    fn read_services(&self, host: &mut Host) {
        for name in host.supervised() {
            // quorumd-service@ reloads systemd unless this copy equals the file. A former candidate
            // gets no copy, because it needs that reload to guard all its units again.
            let file = Path::new(FILES).join(format!("{name}.yaml"));
            let copy = self.normal.join(format!("quorumd-service@{name}.service.d/service.yaml"));
            let copied = fs::read(&file).and_then(|content| write(&copy, 0o600, &content));

            let file = copied.map_or(file, |()| copy);
            let units = OwnedUnits::new(&name).guarded_units(&file);

            // A supervisor keeps its fence when its file becomes invalid.
            if !load(&file).is_ok_and(|(it, _)| it.fence == Fence::None) {
                host.fenced.insert(name.clone());
            }
            host.services.insert(name, units);
        }

        // Without the state, this host may have been a candidate for any service. But it may also
        // be a client of the service, with a network mount or a plain directory at the same path.
        let is_state_known = is_state_mounted();
        for file in list(Path::new(FILES)) {
            let Some(name) = file.strip_suffix(".yaml") else { continue };
            let owned = OwnedUnits::new(name);
            if owned.has_been_candidate() || !is_state_known {
                let mut units = owned.guarded_units(&Path::new(FILES).join(&file));
                units.retain(|unit| is_state_known || may_be_disk(&host.files, unit));
                host.services.entry(name.to_owned()).or_insert(units);
            }
        }
    }
}

fn may_be_disk(files: &UnitFiles, unit: &str) -> bool {
    let Some(text) = files.texts.get(unit) else { return false };
    let is_remote = |source: &str| source.contains(":/") || source.starts_with("//");
    !text.lines().filter_map(|line| line.strip_prefix("What=")).any(is_remote)
}

/// At boot, generators run before a separate `/var` is mounted.
fn is_state_mounted() -> bool {
    let fstab = read_text(Path::new("/etc/fstab"));
    let mounts = read_text(Path::new("/proc/self/mounts"));
    let is_mounted = |path: &Path| mount_points(&mounts).any(|point| Path::new(&point) == path);
    let is_pending = mount_points(&fstab)
        .any(|point| Path::new(STATES).starts_with(&point) && !is_mounted(Path::new(&point)));

    // A mount unit or ZFS needs no line in fstab.
    !is_pending && Path::new("/var/lib/systemd").exists()
}

/// Adds the content of a unit directory, which takes precedence over what `files` has.
fn read_units(directory: &Path, files: &mut UnitFiles) {
    let mut entries = Vec::new();
    for name in list(directory) {
        let path = directory.join(&name);
        if path.is_dir() {
            entries.extend(list(&path).map(|inner| format!("{name}/{inner}")));
        } else {
            entries.push(name);
        }
    }

    for entry in entries {
        let path = directory.join(&entry);
        match fs::read_link(&path).ok().as_deref().and_then(Path::file_name) {
            Some(target) => files.links.insert(entry.clone(), target.to_string_lossy().into()),
            None => files.links.remove(&entry),
        };

        let is_drop_in = entry.contains(".d/") && unit_type(&entry) == "conf";
        if (is_drop_in || !entry.contains('/')) && path.exists() {
            files.texts.insert(entry, read_text(&path));
        }
    }
}

/// Returns the names in a directory, if it exists. Like systemd, this ignores hidden files.
fn list(directory: &Path) -> impl Iterator<Item = String> + use<> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    names.filter(|name| !name.starts_with('.'))
}

/// Returns no text unless the path is a readable, regular file. A FIFO would block the boot.
fn read_text(path: &Path) -> String {
    if !path.is_file() {
        return String::new();
    }
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}

fn write(path: &Path, mode: u32, content: &[u8]) -> std::io::Result<()> {
    if let Some(directory) = path.parent() {
        fs::create_dir_all(directory)?;
    }
    let mut options = fs::File::options();
    options.write(true).create(true).truncate(true).mode(mode).open(path)?.write_all(content)
}
