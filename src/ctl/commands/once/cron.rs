//! Parses one field of a schedule as in crontab(5).

use std::ops::RangeInclusive;

use super::calendar::{Values, number};

pub(super) const MONTHS: [&str; 12] =
    ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
pub(super) const WEEKDAYS: [&str; 7] = ["sun", "mon", "tue", "wed", "thu", "fri", "sat"];

/// Parses a list of `*[/STEP]` and `FIRST[-LAST][/STEP]`. `names` stand for the first values.
pub(super) fn values(
    list: &str,
    allowed: RangeInclusive<i16>,
    names: &[&str],
) -> Result<Values, String> {
    let (least, most) = allowed.clone().into_inner();
    let value = |text: &str| {
        let named = (least..).zip(names).find(|(_, name)| name.eq_ignore_ascii_case(text));
        named.map(|(value, _)| value).or(number(text)).filter(|value| allowed.contains(value))
    };

    let parse = |item: &str| {
        let (range, step) = item.split_once('/').map_or((item, None), |(a, b)| (a, Some(b)));
        let (first, last) = match range.split_once('-') {
            // Kubernetes also has `?` for every value.
            _ if range == "*" || range == "?" => (least, most),
            // Sunday is both 0 and 7.
            Some((first, last)) if last.eq_ignore_ascii_case("sun") && names == WEEKDAYS => {
                value(first).map(|first| (first, if first == 0 { 0 } else { 7 }))?
            }
            Some((first, last)) => (value(first)?, value(last)?),
            // `FIRST/STEP` is from Kubernetes, whose weekdays end with Saturday.
            None if step.is_some() && names == WEEKDAYS => (value(range)?, 6),
            None if step.is_some() => (value(range)?, most),
            None => (value(range)?, value(range)?),
        };

        // Whoever writes a step that never fits, as in `*/90`, means something else.
        let step = number(step.unwrap_or("1")).filter(|step| (1..=most + 1).contains(step))?;
        (first <= last).then(|| (first..=last).step_by(step.unsigned_abs().into()))
    };

    let mut values = Values::new();
    for item in list.split(',') {
        values.extend(parse(item).ok_or_else(|| {
            format!("{item:?} is not * or FIRST[-LAST][/STEP] with numbers from {least} to {most}")
        })?);
    }
    Ok(values)
}
