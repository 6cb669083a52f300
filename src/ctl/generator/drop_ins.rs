//! Decides which units may start only on the active host, and returns the drop-ins that say so.
//!
//! A condition skips a start. An assertion would fail it, which breaks the boot that wants a mount,
//! and the package that restarts its service. But a skipped start satisfies `Requires=`, so the
//! units that require a skipped unit need a drop-in of their own.

#![deny(clippy::disallowed_types, clippy::disallowed_methods)]

use std::collections::{BTreeMap, BTreeSet};

use quorumd_supervisor::unit::end_record;
use quorumd_supervisor::unit::group::BOOT_TARGETS;

use super::names::{instance, is_template, stem, unit_type};
use super::settings::Settings;
use super::units::{UnitFiles, Units};

/// How the names of the units begin without which a standby could never become the active host.
const SUPERVISORS: [&str; 3] = ["quorumd-fence.", "quorumd-service@", "quorumd."];

/// Everything on which the drop-ins depend.
#[derive(Debug, Default)]
pub(super) struct Host {
    pub(super) files: UnitFiles,
    /// The services whose supervisors run.
    pub(super) running: Vec<String>,
    /// The units of each service for which this host is a candidate, or has been one and still has
    /// the file.
    pub(super) services: BTreeMap<String, Vec<String>>,
    /// The supervised services that may have a fence.
    pub(super) fenced: BTreeSet<String>,
}

impl Host {
    /// Returns the services whose supervisors are enabled or run.
    pub(super) fn supervised(&self) -> BTreeSet<String> {
        let enabled = self.files.links.keys().filter_map(|path| Some(path.split_once('/')?.1));
        enabled
            .filter(|unit| unit.starts_with("quorumd-service@") && unit_type(unit) == "service")
            .filter_map(instance)
            .map(str::to_owned)
            .chain(self.running.iter().cloned())
            .collect()
    }
}

/// Returns the text of each drop-in, by its path below the generator's directory.
pub(super) fn drop_ins(host: &Host) -> BTreeMap<String, String> {
    let units = &Units::new(&host.files, host.services.values().flatten());
    let mut output = Output { units, files: BTreeMap::new() };

    for (unit, removed) in leftovers(&host.files, units) {
        output.refuse(&unit, removed);
    }

    let supervised = host.supervised();
    let in_use: Vec<&String> =
        supervised.iter().filter_map(|name| host.services.get(name)).flatten().collect();
    for (name, listed) in &host.services {
        // A host that has left a service gets its units back, but the disk is still shared. A spare
        // copy of a service file must not keep the real service from mounting.
        let mut guarded = listed.clone();
        if !supervised.contains(name) {
            guarded.retain(|unit| is_storage(unit) && !in_use.contains(&unit));
        }
        let all = output.guard_service(name, &guarded);
        if !supervised.contains(name) {
            continue;
        }

        // A loaded unit counts towards the time to stop, so other followers are left out.
        let followers = all.iter().filter(|unit| may_remain_after_exit(units, unit));
        for unit in listed.iter().chain(followers) {
            if host.fenced.contains(name) || is_pool(&host.files.settings_of(unit, |_| true)) {
                output.keep_loaded(name, unit);
                output.record_ends(name, unit, &host.files);
            }
        }
    }
    output.files
}

struct Output<'a> {
    units: &'a Units,
    files: BTreeMap<String, String>,
}

impl Output<'_> {
    /// Guards the units of a service, and all that require them directly or indirectly. None may
    /// fail, because a listed unit or `local-fs.target` could require it in turn. Returns them all.
    fn guard_service(&mut self, name: &str, listed: &[String]) -> BTreeSet<String> {
        // A unit with RequiresMountsFor= starts the mount, and bypasses its automount.
        let automounts = listed.iter().filter(|unit| unit_type(unit) == "automount");
        let mounts = automounts.map(|unit| format!("{}.mount", stem(unit)));
        let mut pending: Vec<String> = mounts.chain(listed.iter().cloned()).collect();

        let mut seen = BTreeSet::new();
        while let Some(unit) = pending.pop() {
            if !seen.insert(unit.clone()) {
                continue;
            }
            self.guard(&unit, name);
            self.guard_fsck(&unit, name);

            let dependents = self.dependents(&unit).into_iter();
            pending.extend(dependents.filter(|unit| !BOOT_TARGETS.contains(&unit.as_str())));
        }

        // At shutdown, systemd stops the units itself.
        for (position, unit) in listed.iter().enumerate().skip(1) {
            if unit_type(unit) == "service" {
                let earlier = listed[..position].join(" ");
                self.add(unit, &guard_file(name), &format!("After={earlier}"));
            }
        }
        seen
    }

    /// The supervisor cannot reload. The reference only keeps systemd from forgetting a stopped
    /// unit, and with it whether its `ExecStop=` has run.
    fn keep_loaded(&mut self, service: &str, unit: &str) {
        let supervisor = format!("quorumd-service@{service}.service");
        self.add(&supervisor, "quorumd-units", &format!("PropagatesReloadTo={unit}"));
    }

    /// Makes a pool or container record how it has ended, and stop after a failed start.
    fn record_ends(&mut self, service: &str, unit: &str, files: &UnitFiles) {
        let settings = files.settings_of(unit, |_| true);
        // The file of a linked unit may be on a disk that is not mounted yet.
        let is_unknown = !settings.has("ExecStart");
        if unit_type(unit) != "service" || !(is_unknown || is_pool(&settings)) {
            return;
        }

        let directory = format!("/run/quorumd-service/{service}");
        let mut lines = vec![end_record::setting(&directory)];
        let stop_commands = settings.commands("ExecStop").into_iter();
        lines.extend(stop_commands.filter_map(|it| end_record::cleanup_setting(&directory, it)));

        // These must come first. An error in the unit's own commands would end the list, and a
        // reload of systemd in them would erase what is to be recorded.
        let name = format!("quorumd-ends-{service}.conf");
        let earlier = files.settings_of(unit, |drop_in| drop_in < name.as_str());
        let own = earlier.commands("ExecStopPost");
        if !own.is_empty() {
            lines.insert(0, "ExecStopPost=".to_owned());
            lines.extend(own.iter().map(|command| format!("ExecStopPost={command}")));
        }
        self.files.insert(format!("{unit}.d/{name}"), format!("[Service]\n{}\n", lines.join("\n")));
    }

    /// systemd checks a file system before it looks at the conditions of the mount. On a standby,
    /// fsck would write to a disk that the active host has mounted.
    fn guard_fsck(&mut self, unit: &str, service: &str) {
        for fsck in fsck_units(self.units, unit) {
            self.guard(fsck, service);
        }
    }

    /// Fails every start of a unit, with a reason that `systemctl status` shows.
    fn refuse(&mut self, unit: &str, removed: &str) {
        let line = format!(
            "AssertPathExists=/{removed} no longer exists: replace it with a service file, and \
             remove it from this host"
        );
        for refused in fsck_units(self.units, unit).chain([unit]) {
            self.add(refused, "quorumd-leftover", &line);
        }
    }

    fn dependents(&self, unit: &str) -> BTreeSet<String> {
        let mut dependents = self.units.dependents(unit);
        dependents.retain(|found| !SUPERVISORS.iter().any(|own| found.starts_with(own)));
        dependents
    }

    fn guard(&mut self, unit: &str, service: &str) {
        for line in [
            format!("# Only on the active host: see \"quorumctl services {service}\"."),
            format!("ConditionPathExists=/run/quorumd-service/{service}/environment"),
            format!("ConditionPathExists=!/run/quorumd-service/{service}/stopping"),
        ] {
            self.add(unit, &guard_file(service), &line);
        }
    }

    /// Adds a line to a drop-in, unless the drop-in has that line already.
    fn add(&mut self, unit: &str, file: &str, line: &str) {
        let path = format!("{unit}.d/{file}.conf");
        let text = self.files.entry(path).or_insert_with(|| "[Unit]\n".to_owned());
        if !text.lines().any(|existing| existing == line) {
            text.extend([line, "\n"]);
        }
    }
}

/// Returns the units that still rely on a removed unit, each with its name. Nothing else would keep
/// them from starting on every host, because an upgrade from the archive checks nothing.
fn leftovers(files: &UnitFiles, units: &Units) -> Vec<(String, &'static str)> {
    const ELECT: &str = "quorumd-elect@";
    const LOCK: &str = "quorumd-lock@";

    let enabled = files.links.keys().filter_map(|path| path.split_once('/')?.1.strip_prefix(ELECT));
    let mut leftovers: Vec<_> = enabled.map(|unit| (unit.to_owned(), ELECT)).collect();

    for (unit, settings) in &units.settings {
        let lists = settings.values(&["After", "BindsTo", "PartOf", "Requires", "Requisite"]);
        if !unit.starts_with("quorumd-lock") && lists.iter().any(|list| list.contains(LOCK)) {
            leftovers.push((unit.clone(), LOCK));
        }
    }
    leftovers
}

fn guard_file(service: &str) -> String {
    format!("quorumd-service-{service}")
}

fn fsck_units<'a>(units: &'a Units, mount: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    let lists = units.settings.get(mount).map(|settings| settings.values(&["Requires", "Wants"]));
    let dependencies = lists.into_iter().flatten().flat_map(str::split_ascii_whitespace);
    dependencies.filter(|unit| unit.starts_with("systemd-fsck@") && !unit.contains('/'))
}

fn may_remain_after_exit(units: &Units, unit: &str) -> bool {
    let settings = units.settings.get(unit).filter(|_| !is_template(unit));
    settings.is_some_and(|settings| !settings.values(&["RemainAfterExit"]).is_empty())
}

/// Returns true if the work of a unit may be outside its control group, as for a container.
fn is_pool(settings: &Settings) -> bool {
    settings.has("RemainAfterExit") && settings.has("ExecStop")
}

fn is_storage(unit: &str) -> bool {
    matches!(unit_type(unit), "automount" | "mount" | "swap")
}
