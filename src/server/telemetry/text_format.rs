//! Converts OpenMetrics to Prometheus's text format 0.0.4, which every scraper can read.

/// The content type of what [`from_openmetrics`] returns.
pub(crate) const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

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
