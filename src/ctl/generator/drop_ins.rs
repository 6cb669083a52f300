//! Decides which units may start only on the active host, and returns the drop-ins that say so.
//!
//! A condition skips a start, and an assertion fails it. A failure breaks the boot that wants a
//! mount, and the package that restarts its service. But a skipped start satisfies `Requires=`, so
//! the units that require a skipped unit need a drop-in of their own.

#![deny(clippy::disallowed_types, clippy::disallowed_methods)]

use std::collections::{BTreeMap, BTreeSet};

use quorumd_supervisor::unit::end_record;
use quorumd_supervisor::unit::group::BOOT_TARGETS;

use super::names::{instance, is_template, mount_table, mounts_for, stem, template, unit_type};
use super::settings::Settings;
use super::units::{Dependent, UnitFiles, Units};

/// How the names of the units begin without which a standby could never become the active host.
const SUPERVISORS: [&str; 6] = [
    "quorumd-elect@",
    "quorumd-fence.",
    "quorumd-lock-keeper@",
    "quorumd-lock@",
    "quorumd-service@",
    "quorumd.",
];

/// Everything on which the drop-ins depend.
#[derive(Debug, Default)]
pub(super) struct Host {
    pub(super) files: UnitFiles,
    pub(super) fstab: String,
    /// The supervisors that run, such as `quorumd-elect@nginx.service`.
    pub(super) running: Vec<String>,
    /// The units of each service for which this host is a candidate, or has been one and still has
    /// the file.
    pub(super) services: BTreeMap<String, Vec<String>>,
    /// The supervised services that may have a fence.
    pub(super) fenced: BTreeSet<String>,
}

impl Host {
    /// Returns the instances of `quorumd-KIND@.service` that are enabled or run.
    pub(super) fn supervised(&self, kind: &str) -> BTreeSet<String> {
        let prefix = format!("quorumd-{kind}@");
        let enabled = self.files.links.keys().filter_map(|path| Some(path.split_once('/')?.1));
        enabled
            .chain(self.running.iter().map(String::as_str))
            .filter(|unit| unit.starts_with(&prefix) && unit_type(unit) == "service")
            .filter_map(instance)
            .map(str::to_owned)
            .collect()
    }
}

/// Returns the text of each drop-in, by its path below the generator's directory.
pub(super) fn drop_ins(host: &Host) -> BTreeMap<String, String> {
    let units = &Units::new(&host.files, host.services.values().flatten());
    let mut output = Output { units, files: keeper_settings(&host.files) };

    for name in &host.supervised("elect") {
        output.tie(&format!("{name}.service"), Owner { kind: "elect", name });
    }

    for (unit, name) in locked_units(units, &host.fstab) {
        output.tie(&unit, Owner { kind: "lock", name });
        for waiting in fsck_units(units, &unit).chain([unit.as_str()]) {
            output.add(waiting, "quorumd", &format!("After=quorumd-lock@{name}.service"));
        }
    }

    let supervised = host.supervised("service");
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
        if host.fenced.contains(name) {
            // A loaded unit counts towards the time to stop, so other followers are left out.
            let followers = all.iter().filter(|unit| may_remain_after_exit(units, unit));
            for unit in listed.iter().chain(followers) {
                output.keep_loaded(name, unit);
                output.record_ends(name, unit);
            }
        }
    }
    output.files
}

/// An election, lock or service. Its supervisor writes to `/run/quorumd-KIND/NAME`.
#[derive(Clone, Copy)]
struct Owner<'a> {
    kind: &'a str,
    name: &'a str,
}

/// What happens to a start on a standby.
#[derive(Clone, Copy)]
enum Start {
    Fails,
    Skipped,
}

struct Output<'a> {
    units: &'a Units,
    files: BTreeMap<String, String>,
}

impl Output<'_> {
    /// Guards a unit of an election or a lock. The units that require it fail on a standby.
    fn tie(&mut self, unit: &str, owner: Owner<'_>) {
        // The assertion counts if there is no condition, or if a drop-in has reset the conditions.
        self.guard(unit, "quorumd", Start::Fails, owner);
        if is_storage(unit) {
            self.guard_fsck(unit, "quorumd", owner);
            return;
        }
        self.guard(unit, "quorumd", Start::Skipped, owner);

        for dependent in self.dependents(unit) {
            // The lock of a template may be named after the instance.
            let name = match instance(&dependent.required) {
                Some(instance) => owner.name.replace("%i", instance),
                None => owner.name.to_owned(),
            };
            // quorumd-elect@ takes a quorumd.conf as proof that its own service is tied.
            let owner = Owner { name: &name, ..owner };
            self.guard(&dependent.unit, "quorumd-required", Start::Fails, owner);
        }
    }

    /// Guards the units of a service, and all that require them directly or indirectly. None may
    /// fail, because a listed unit or `local-fs.target` could require it in turn. Returns them all.
    fn guard_service(&mut self, name: &str, listed: &[String]) -> BTreeSet<String> {
        let owner = Owner { kind: "service", name };
        let file = format!("quorumd-service-{name}");

        // A unit with RequiresMountsFor= starts the mount, and bypasses its automount.
        let automounts = listed.iter().filter(|unit| unit_type(unit) == "automount");
        let mounts = automounts.map(|unit| format!("{}.mount", stem(unit)));
        let mut pending: Vec<String> = mounts.chain(listed.iter().cloned()).collect();

        let mut seen = BTreeSet::new();
        while let Some(unit) = pending.pop() {
            if !seen.insert(unit.clone()) {
                continue;
            }
            self.guard(&unit, &file, Start::Skipped, owner);
            self.guard_fsck(&unit, &file, owner);

            let dependents = self.dependents(&unit).into_iter().map(|dependent| dependent.unit);
            pending.extend(dependents.filter(|unit| !BOOT_TARGETS.contains(&unit.as_str())));
        }

        // At shutdown, systemd stops the units itself.
        for (position, unit) in listed.iter().enumerate().skip(1) {
            if unit_type(unit) == "service" {
                self.add(unit, &file, &format!("After={}", listed[..position].join(" ")));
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

    /// Makes a pool or container record how it has ended.
    fn record_ends(&mut self, service: &str, unit: &str) {
        let template = template(unit);
        let names = [unit, template.as_deref().unwrap_or(unit)];
        let settings = names.map(|name| self.units.settings.get(name));
        let has = |key: &str| settings.iter().flatten().any(|it| !it.values(&[key]).is_empty());

        // The file of a linked unit may be on a disk that is not mounted yet.
        let is_unknown = !has("ExecStart");
        let may_be_pool = is_unknown || (has("RemainAfterExit") && has("ExecStop"));
        if unit_type(unit) == "service" && may_be_pool {
            let directory = format!("/run/quorumd-service/{service}");
            let mut text = format!("[Service]\n{}\n", end_record::setting(&directory));

            // Only where it is needed, because earlier supervisors take it for the unit's own.
            if has("ExecReload") && has("ExecStop") && has("ExecStopPost") {
                text.extend([end_record::stop_setting(&directory).as_str(), "\n"]);
            }
            self.files.insert(format!("{unit}.d/quorumd-ends-{service}.conf"), text);
        }
    }

    /// systemd checks a file system before it looks at the conditions of the mount. On a standby,
    /// fsck would write to a disk that the active host has mounted.
    fn guard_fsck(&mut self, unit: &str, file: &str, owner: Owner<'_>) {
        for fsck in fsck_units(self.units, unit) {
            self.guard(fsck, file, Start::Skipped, owner);
        }
    }

    fn dependents(&self, unit: &str) -> BTreeSet<Dependent> {
        let mut dependents = self.units.dependents(unit);
        dependents.retain(|found| !SUPERVISORS.iter().any(|own| found.unit.starts_with(own)));
        dependents
    }

    fn guard(&mut self, unit: &str, file: &str, start: Start, Owner { kind, name }: Owner<'_>) {
        let command = match kind {
            "service" => format!("services {name}"),
            _ => format!("{kind} {name} --list"),
        };
        let key = match start {
            Start::Fails => "AssertPathExists",
            Start::Skipped => "ConditionPathExists",
        };

        self.add(unit, file, &format!("# Only on the active host: see \"quorumctl {command}\"."));
        self.add(unit, file, &format!("{key}=/run/quorumd-{kind}/{name}/environment"));
        self.add(unit, file, &format!("{key}=!/run/quorumd-{kind}/{name}/stopping"));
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

fn fsck_units<'a>(units: &'a Units, mount: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    let lists = units.settings.get(mount).map(|settings| settings.values(&["Requires", "Wants"]));
    let dependencies = lists.into_iter().flatten().flat_map(str::split_ascii_whitespace);
    dependencies.filter(|unit| unit.starts_with("systemd-fsck@") && !unit.contains('/'))
}

fn may_remain_after_exit(units: &Units, unit: &str) -> bool {
    let settings = units.settings.get(unit).filter(|_| !is_template(unit));
    settings.is_some_and(|settings| !settings.values(&["RemainAfterExit"]).is_empty())
}

fn is_storage(unit: &str) -> bool {
    matches!(unit_type(unit), "automount" | "mount" | "swap")
}

/// Returns the units that are bound to a lock, each with the name of the lock.
fn locked_units<'a>(units: &'a Units, fstab: &'a str) -> BTreeSet<(String, &'a str)> {
    let mut locked = BTreeSet::new();
    for (unit, settings) in &units.settings {
        if unit.starts_with("quorumd-lock-keeper@") {
            continue;
        }
        // After= counts too: it asks to wait for the lock, and a skipped start would end the wait.
        let lists = settings.values(&["After", "BindsTo", "PartOf", "Requires", "Requisite"]);
        for name in lists.into_iter().flat_map(lock_names) {
            locked.insert((unit.clone(), name));
            locked.extend(triggered_unit(unit, settings).map(|triggered| (triggered, name)));
        }
    }

    for (mount_point, options) in mount_table(fstab) {
        if let Some(unit) = mounts_for(&mount_point).pop() {
            locked.extend(lock_names(options).map(|name| (unit.clone(), name)));
        }
    }
    locked
}

/// Returns the locks in a list of units or of mount options.
fn lock_names(list: &str) -> impl Iterator<Item = &str> {
    let words = list.split([' ', '\t', ',', '"', '\'', '=']);
    let units = words.filter(|word| !is_template(word));
    units.filter_map(|unit| unit.strip_prefix("quorumd-lock@")?.strip_suffix(".service"))
}

/// Returns the unit that a path, socket or timer starts.
fn triggered_unit(unit: &str, settings: &Settings) -> Option<String> {
    if !matches!(unit_type(unit), "path" | "socket" | "timer") {
        return None;
    }

    // systemd ignores an invalid name, and a slash would lead out of the generator's directory.
    let mut names = settings.values(&["Service", "Unit"]).into_iter();
    let named = names.rfind(|name| !name.is_empty() && !name.contains('/'));
    Some(named.map_or_else(|| format!("{}.service", stem(unit)), str::to_owned))
}

/// Operators edit `quorumd-lock@`, but `quorumctl` runs in `quorumd-lock-keeper@`.
fn keeper_settings(files: &UnitFiles) -> BTreeMap<String, String> {
    let mut copies = BTreeMap::new();
    for (path, text) in files.texts.iter().filter(|(path, _)| path.contains(".service.d/")) {
        let Some(rest) = path.strip_prefix("quorumd-lock@") else { continue };
        let mut settings = Settings::default();
        settings.read(text);

        let mut copy = "[Service]\n".to_owned();
        for (key, value) in settings.entries(&["Environment", "EnvironmentFile", "WatchdogSec"]) {
            copy.extend([key, "=", value, "\n"]);
        }
        copies.insert(format!("quorumd-lock-keeper@{rest}"), copy);
    }
    copies
}
