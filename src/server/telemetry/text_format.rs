//! Converts OpenMetrics to Prometheus's text format 0.0.4, which every scraper can read.

/// The content type of what [`from_openmetrics`] returns.
pub(crate) const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Returns true if this `Accept` header names OpenMetrics, and does not rank plain text higher.
pub(crate) fn prefers_openmetrics(accept: &str) -> bool {
    let accept = accept.to_ascii_lowercase();
    let quality = |media_type: &str| {
        let of_range = |range: &str| {
            let mut parts = range.split(';').map(str::trim);
            parts.next().filter(|name| *name == media_type)?;
            parts.find_map(|part| part.strip_prefix("q=")).unwrap_or("1").parse().ok()
        };
        accept.split(',').filter_map(of_range).fold(0.0, f32::max)
    };
    let openmetrics = quality("application/openmetrics-text");
    openmetrics > 0.0 && openmetrics >= quality("text/plain")
}

/// Keeps all samples. In the older format, `HELP` and `TYPE` have the full name of the samples,
/// `info` is no type, and `UNIT` and `EOF` are mere comments.
pub(crate) fn from_openmetrics(openmetrics: &str) -> String {
    let mut text = String::with_capacity(openmetrics.len());
    let mut help = "";
    for line in openmetrics.lines() {
        let after = |keyword: &str| line.strip_prefix(keyword)?.split_once(' ');
        if let Some((_, description)) = after("# HELP ") {
            help = description;
        } else if let Some((name, kind)) = after("# TYPE ") {
            let (suffix, kind) = match kind {
                "counter" => ("_total", kind),
                "info" => ("_info", "gauge"),
                _ => ("", kind),
            };
            text += &format!("# HELP {name}{suffix} {help}\n# TYPE {name}{suffix} {kind}\n");
        } else {
            text.extend([line, "\n"]);
        }
    }
    text
}
