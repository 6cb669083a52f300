//! Remembers the units with which each service has last started on this host.
//!
//! They must keep their conditions while the file of the service is invalid or missing, and no
//! second service may claim them: each unit would then wait for both services.

use std::fs;
use std::path::{Path, PathBuf};

use quorumd_support::os::replace_file;

use super::file::{load, units_despite_errors};

/// Has the `StateDirectory=` of each `quorumd-service@NAME`.
pub const STATES: &str = "/var/lib/quorumd-service";
/// Has the file of each service.
pub const FILES: &str = "/etc/quorumd/services";
const LIST: &str = "units";

/// The units of all services, as the service `name` sees them.
pub struct OwnedUnits<'a> {
    name: &'a str,
    states: PathBuf,
    files: PathBuf,
}

impl<'a> OwnedUnits<'a> {
    pub fn new(name: &'a str) -> Self {
        Self { name, states: STATES.into(), files: FILES.into() }
    }

    /// Records the units of this service, if systemd has made a directory for it.
    pub(super) fn record(&self, units: &[String]) -> Result<(), String> {
        let directory = self.states.join(self.name);
        if std::env::var_os("STATE_DIRECTORY").is_none_or(|own| directory != own) {
            return Ok(());
        }
        if let Some(conflict) = units.iter().find_map(|unit| self.conflict(unit)) {
            return Err(conflict);
        }
        // Without the record, the units only lack a second line of defence.
        let _ = replace_file(&directory.join(LIST), 0o644, units.join("\n").as_bytes());
        Ok(())
    }

    /// Returns true if systemd has ever started the supervisor of this service on this host.
    pub fn has_been_candidate(&self) -> bool {
        self.states.join(self.name).is_dir()
    }

    /// Says which other service has `unit`, if one has started with it and still names it.
    pub fn conflict(&self, unit: &str) -> Option<String> {
        let states = fs::read_dir(&self.states).ok()?.flatten();
        let mut names = states.filter_map(|entry| entry.file_name().into_string().ok());
        names.find_map(|other| {
            let file = self.files.join(format!("{other}.yaml"));
            let has_it = |units: Vec<String>| units.iter().any(|it| it == unit);
            (other != self.name && has_it(self.last(&other)) && has_it(units_despite_errors(&file)))
                .then(|| format!("{unit} belongs to the service {other}: see {}", file.display()))
        })
    }

    /// Returns the units that may start only where this service runs, whatever its file is like.
    pub fn guarded_units(&self, file: &Path) -> Vec<String> {
        let mut units = units_despite_errors(file);
        if load(file).is_err() {
            let missing: Vec<String> =
                self.last(self.name).into_iter().filter(|it| !units.contains(it)).collect();
            units.extend(missing);
        }
        units.retain(|unit| self.conflict(unit).is_none());
        units
    }

    fn last(&self, name: &str) -> Vec<String> {
        let list = fs::read_to_string(self.states.join(name).join(LIST)).unwrap_or_default();
        list.lines().map(str::to_owned).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_stay_guarded_without_a_valid_file_and_belong_to_the_first_service() {
        let root = tempfile::tempdir().unwrap();
        let at = |name: &str| root.path().join(name);
        let guarded = |name, text: Option<&str>| {
            let file = at(&format!("{name}.yaml"));
            text.map_or_else(|| fs::remove_file(&file), |text| fs::write(&file, text)).unwrap();
            OwnedUnits { name, states: at(""), files: at("") }.guarded_units(&file).join(" ")
        };
        assert_eq!(guarded("db", Some("units: [a]\nprority: 5")), "a.service");
        fs::create_dir(at("db")).unwrap();
        fs::write(at("db/units"), "a.service\nb.service").unwrap();
        assert_eq!(guarded("db", Some("units: [a")), "a.service b.service");
        assert_eq!(guarded("db", Some("")), "a.service b.service");
        assert_eq!(guarded("db", None), "a.service b.service");
        assert_eq!(guarded("db", Some("units: [a]")), "a.service");
        assert_eq!(guarded("web", Some("units: [a, b, c]")), "b.service c.service");
    }
}
