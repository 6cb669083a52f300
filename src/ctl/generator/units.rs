//! Finds the units that require a given unit. A generator cannot query systemd, which has not
//! loaded the units yet.

#![deny(clippy::disallowed_types, clippy::disallowed_methods)]

use std::collections::{BTreeMap, BTreeSet};

use super::names::{instance, is_template, stem, template, unit_type, with_instance};
use super::settings::Settings;

/// The content of all unit directories, by the path below the directory. Of several entries with
/// the same path, this has the one that takes precedence.
#[derive(Debug, Default)]
pub(super) struct UnitFiles {
    /// Unit files and drop-ins. A masked one is empty.
    pub(super) texts: BTreeMap<String, String>,
    /// Symbolic links, each with the file name of its target.
    pub(super) links: BTreeMap<String, String>,
}

impl UnitFiles {
    /// Returns the settings of one unit, with those of its template and of the drop-ins whose file
    /// names are `wanted`.
    pub(super) fn settings_of(&self, unit: &str, wanted: impl Fn(&str) -> bool) -> Settings {
        // `service.d` and `a-.service.d` apply to `a-b.service` too.
        let kind = unit_type(unit);
        let mut names = vec![kind.to_owned()];
        names.extend(unit.match_indices('-').map(|(at, _)| format!("{}.{kind}", &unit[..=at])));
        names.extend(template(unit));
        names.push(unit.to_owned());

        // An alias stands for a unit, and so does each link to that unit.
        let main =
            self.links.get(unit).filter(|it| is_alias(unit, it)).map_or(unit, String::as_str);
        let aliases = self.links.iter().filter(|(path, it)| *it == main && is_alias(path, it));
        names.extend(aliases.map(|(alias, _)| alias.clone()).chain([main.to_owned()]));

        // Of two files for the same purpose, that of the later name counts.
        let mut file = "";
        let mut drop_ins = BTreeMap::new();
        for name in &names {
            file = self.texts.get(name).map_or(file, String::as_str);
            let directory = format!("{name}.d/");
            let later = self.texts.range(directory.clone()..);
            drop_ins.extend(
                later.map_while(|(path, text)| {
                    Some((path.strip_prefix(&directory)?, text.as_str()))
                }),
            );
        }

        drop_ins.retain(|name, _| wanted(name));
        let mut settings = Settings::default();
        [file].into_iter().chain(drop_ins.into_values()).for_each(|text| settings.read(text));
        settings
    }
}

/// The units of a host.
#[derive(Debug, Default)]
pub(super) struct Units {
    /// The settings under each name. Those of an instance do not include those of its template.
    pub(super) settings: BTreeMap<String, Settings>,
    /// The unit for which each alias stands.
    aliases: BTreeMap<String, String>,
    /// The part after `@` of every unit that has a file or a link, or that a service lists.
    instances: BTreeSet<String>,
}

impl Units {
    pub(super) fn new<'a>(files: &UnitFiles, listed: impl Iterator<Item = &'a String>) -> Self {
        let mut units = Self::default();
        units.instances.extend(listed.filter_map(|unit| instance(unit)).map(str::to_owned));

        // A unit file sorts before its drop-ins, and systemd sorts those by name too.
        for (path, text) in &files.texts {
            // Under an alias, the file would lack the drop-ins that override its settings.
            if let Some(target) = files.links.get(path)
                && is_alias(path, target)
                && files.texts.contains_key(target)
            {
                continue;
            }

            let unit = path.split_once(".d/").map_or(path.as_str(), |(unit, _)| unit);
            units.settings.entry(unit.to_owned()).or_default().read(text);
            units.instances.extend(instance(unit).map(str::to_owned));
        }

        for (path, target) in &files.links {
            if let Some((unit, required)) = path.split_once(".requires/") {
                units.settings.entry(unit.to_owned()).or_default().push("Requires", required);
            } else if is_alias(path, target) {
                units.aliases.insert(path.clone(), target.clone());
            }
            units.instances.extend(path.rsplit('/').next().and_then(instance).map(str::to_owned));
        }
        units
    }

    /// Returns the units that directly require `unit`, or any instance of it if it is a template.
    /// A template in the result stands for all its instances.
    pub(super) fn dependents(&self, unit: &str) -> BTreeSet<String> {
        let names = self.names(unit);
        let is_unit = |name: &String| {
            names.contains(name.as_str())
                || template(name).is_some_and(|template| names.contains(template.as_str()))
        };
        let requires_unit =
            |name: &str, settings: &Settings| settings.requirements(name).iter().any(is_unit);
        let instances = self.instances_to_try(unit);

        let mut dependents = BTreeSet::new();
        for (name, settings) in &self.settings {
            if requires_unit(name, settings) {
                dependents.insert(name.clone());
            } else if is_template(name) {
                let candidates = instances.iter().map(|instance| with_instance(name, instance));
                dependents.extend(candidates.filter(|name| requires_unit(name, settings)));
            }
        }
        dependents
    }

    /// Returns all names of a unit, given one of them.
    fn names<'a>(&'a self, unit: &'a str) -> BTreeSet<&'a str> {
        let main = self.aliases.get(unit).map_or(unit, String::as_str);
        let aliases = self.aliases.iter().filter(|(_, target)| *target == main);
        aliases.map(|(alias, _)| alias.as_str()).chain([main]).collect()
    }

    /// Returns the instances with which a template might require `unit`. An instance needs no file,
    /// so this includes the parts of the name: `db@%i.service` and `/srv/%i` can expand to it.
    fn instances_to_try(&self, unit: &str) -> BTreeSet<String> {
        let mut instances = self.instances.clone();

        // No unit can require a template itself, so its name is of no use.
        if is_template(unit) {
            return instances;
        }

        let parts: Vec<&str> = instance(unit).unwrap_or(stem(unit)).split('-').collect();
        for length in 1..=parts.len() {
            for part in parts.windows(length).map(|window| window.join("-")) {
                instances.insert(part.replace("\\x2d", "-"));
                instances.insert(part);
            }
        }
        instances
    }
}

/// Other links enable or mask a unit, lead to its file elsewhere, or instantiate a template.
fn is_alias(path: &str, target: &str) -> bool {
    let is_other_name = !path.contains('/') && target != path && target != "null";
    is_other_name && is_template(path) == is_template(target)
}
