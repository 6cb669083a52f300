//! `GET /problems/<code>`: explains an error code. The text is that of docs/troubleshooting.md.

use http::HeaderValue;

use crate::api::context::Context;
use crate::sidecar::http::problem::{ApiError, ApiResult};
use crate::sidecar::http::request::ApiRequest;
use crate::sidecar::http::response;

const TROUBLESHOOTING: &str = include_str!("../../../../docs/troubleshooting.md");

/// `GET /problems/{code}`
pub(super) async fn problem(_: &Context, request: ApiRequest) -> ApiResult {
    let text = section(&request.rest).ok_or_else(ApiError::no_such_route)?;
    Ok(response::text(text, HeaderValue::from_static("text/markdown; charset=utf-8")))
}

/// Returns the section about an error code, with its heading.
fn section(code: &str) -> Option<&'static str> {
    let start = TROUBLESHOOTING.find(&format!("\n## `{code}`\n"))? + 1;
    let text = &TROUBLESHOOTING[start..];
    let end = text[2..].find("\n## ").map_or(text.len(), |end| end + 3);
    Some(&text[..end])
}

#[cfg(test)]
mod tests {
    use super::section;
    use crate::sidecar::http::problem::CODES;

    #[test]
    fn every_error_code_is_explained() {
        for code in CODES {
            let name = serde_json::to_value(code).expect("a code is a string");
            let name = name.as_str().expect("a code is a string");
            let text = section(name).unwrap_or_else(|| panic!("{name} has no section"));
            assert!(text.lines().count() > 2 && text.matches("\n## ").count() == 0, "{text}");
        }
        assert_eq!(section("nonsense"), None);
    }
}
