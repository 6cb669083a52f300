//! The names of units: types, templates, specifiers and escaped paths, as in systemd.unit(5).

#![deny(clippy::disallowed_types, clippy::disallowed_methods)]

/// Returns the type of a unit, such as `service`.
pub(super) fn unit_type(unit: &str) -> &str {
    unit.rsplit_once('.').map_or("", |(_, suffix)| suffix)
}

/// Returns the name of a unit without its type.
pub(super) fn stem(unit: &str) -> &str {
    unit.rsplit_once('.').map_or(unit, |(stem, _)| stem)
}

/// Returns the part of the name after `@`, unless the unit is a template or a plain unit.
pub(super) fn instance(unit: &str) -> Option<&str> {
    let (_, instance) = stem(unit).split_once('@')?;
    (!instance.is_empty()).then_some(instance)
}

pub(super) fn is_template(unit: &str) -> bool {
    unit.contains('@') && instance(unit).is_none()
}

fn prefix(unit: &str) -> &str {
    unit.split_once('@').map_or(stem(unit), |(prefix, _)| prefix)
}

/// Returns the name of another instance of the same template.
pub(super) fn with_instance(unit: &str, instance: &str) -> String {
    format!("{}@{instance}.{}", prefix(unit), unit_type(unit))
}

/// Returns the template of an instance.
pub(super) fn template(unit: &str) -> Option<String> {
    instance(unit).map(|_| with_instance(unit, ""))
}

/// Replaces the specifiers in a setting of `unit`. Unknown ones stay, as does `%i` in a template.
pub(super) fn expand(text: &str, unit: &str) -> String {
    let mut expanded = String::new();
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        if character == '%'
            && let Some(letter) = characters.next()
        {
            expanded.push_str(&specifier(letter, unit).unwrap_or_else(|| format!("%{letter}")));
        } else {
            expanded.push(character);
        }
    }
    expanded
}

fn specifier(letter: char, unit: &str) -> Option<String> {
    Some(match letter {
        '%' => "%".to_owned(),
        'C' => "/var/cache".to_owned(),
        'E' => "/etc".to_owned(),
        'L' => "/var/log".to_owned(),
        'S' => "/var/lib".to_owned(),
        't' => "/run".to_owned(),
        'p' => prefix(unit).to_owned(),
        'P' => unescape(prefix(unit)),
        _ if is_template(unit) => return None,
        'f' => format!("/{}", unescape(instance(unit).unwrap_or(stem(unit)))),
        'i' => instance(unit)?.to_owned(),
        'I' => unescape(instance(unit)?),
        'N' => stem(unit).to_owned(),
        _ => return None,
    })
}

/// Returns the mount units of a path's ancestors below the root, and last that of the path itself.
pub(super) fn mounts_for(path: &str) -> Vec<String> {
    let Some(path) = path.strip_prefix('/') else { return Vec::new() };

    let mut mounts = Vec::new();
    let mut name = String::new();
    for component in path.split('/').filter(|component| !matches!(*component, "" | ".")) {
        for byte in component.bytes() {
            let is_inner_dot = byte == b'.' && !name.is_empty();
            if byte.is_ascii_alphanumeric() || b":_".contains(&byte) || is_inner_dot {
                name.push(byte.into());
            } else {
                name.push_str(&format!("\\x{byte:02x}"));
            }
        }
        mounts.push(format!("{name}.mount"));
        name.push('-');
    }
    mounts
}

/// Returns the relative path for which a part of a unit's name stands.
pub(super) fn unescape(name: &str) -> String {
    decode(&name.replace('-', "/"), "\\x", 16)
}

/// Returns the mount point of each line of a table in the format of fstab(5).
pub(super) fn mount_points(text: &str) -> impl Iterator<Item = String> {
    let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    lines.filter_map(|line| Some(decode(line.split_ascii_whitespace().nth(1)?, "\\", 8)))
}

/// Decodes escape sequences of four characters, such as `\x20` or `\040`.
fn decode(text: &str, marker: &str, radix: u32) -> String {
    let digits = 4 - marker.len();
    let mut parts = text.split(marker);
    let mut bytes = Vec::from(parts.next().unwrap_or_default());
    for part in parts {
        if let Some((number, rest)) = part.split_at_checked(digits)
            && let Ok(byte) = u8::from_str_radix(number, radix)
        {
            bytes.push(byte);
            bytes.extend(rest.bytes());
        } else {
            bytes.extend(marker.bytes().chain(part.bytes()));
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_points_are_read_as_in_fstab() {
        let table =
            "/dev/a /my\\040data ext4 ro 0 0\n/dev/b\t/var\text4\n  # /dev/c /c\nincomplete";
        assert_eq!(Vec::from_iter(mount_points(table)), ["/my data", "/var"]);
    }
}
