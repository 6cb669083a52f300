//! Identifies the callers of the loopback TCP port, and refuses requests from web pages.
//!
//! Any user of the host can connect to the port. Either a token keeps out other users, or the
//! kernel names the user and the access rules decide.
//!
//! So can any web page in a browser on the host, and it then has the browser's user. Browsers add
//! `Origin` to every request other than GET and HEAD, even without a body, so no page can write.
//! The check of `Host` keeps a page from reading through a name of its own that resolves to the
//! loopback address (DNS rebinding, CVE-2018-1099 of etcd).

use std::io;
use std::net::Ipv4Addr;

use http::HeaderMap;
use http::header::{AUTHORIZATION, HOST, ORIGIN};
use http::request::Parts;
use tokio::net::TcpStream;
use tokio::sync::watch;

use super::problem::ApiError;
use crate::host::Caller;

/// The checks for requests on the port.
#[derive(Clone)]
pub struct LoopbackAuth {
    /// `None` if callers are identified by user.
    token: Option<watch::Receiver<String>>,
    port: u16,
}

impl LoopbackAuth {
    /// Creates the checks for a port. `token` always has the current token.
    pub fn new(port: u16, token: Option<watch::Receiver<String>>) -> Self {
        Self { token, port }
    }

    /// Identifies the caller of a new connection.
    pub fn caller(&self, socket: &TcpStream) -> io::Result<Caller> {
        match self.token {
            Some(_) => Ok(Caller::with_token()),
            None => Caller::of_loopback(socket),
        }
    }

    /// Returns true if a token admits callers, instead of the access rules for their users.
    pub fn has_token(&self) -> bool {
        self.token.is_some()
    }

    /// Refuses a request from a web page, without a local `Host`, or without a required token.
    pub fn check(&self, parts: &Parts) -> Result<(), ApiError> {
        if is_from_web_page(&parts.headers) {
            return Err(ApiError::forbidden("web pages may not use this port"));
        }
        let known = |host: &str| {
            host.rsplit_once(':')
                .is_some_and(|(name, port)| is_loopback_name(name) && port.parse() == Ok(self.port))
        };
        let mut hosts = parts.headers.get_all(HOST).iter();
        let host = hosts.next().and_then(|host| host.to_str().ok());
        let authority = parts.uri.authority().is_none_or(|authority| known(authority.as_str()));
        if !host.is_some_and(known) || hosts.next().is_some() || !authority {
            let detail = format!("\"Host\" must be localhost:{} or a loopback address", self.port);
            return Err(ApiError::forbidden(detail));
        }

        let Some(required) = &self.token else { return Ok(()) };
        let mut given = parts.headers.get_all(AUTHORIZATION).iter();
        let token = given.next().and_then(|value| value.as_bytes().strip_prefix(b"Bearer "));
        match token {
            Some(token) if same(token, required.borrow().as_bytes()) && given.next().is_none() => {
                Ok(())
            }
            _ => Err(ApiError::forbidden(
                "this port requires \"Authorization: Bearer\" with the content of its token file",
            )),
        }
    }
}

/// Returns true for the names of this host that no DNS server can give to a web page.
pub fn is_loopback_name(name: &str) -> bool {
    name.eq_ignore_ascii_case("localhost")
        || name == "[::1]"
        || name.parse().is_ok_and(|address: Ipv4Addr| address.is_loopback())
}

/// Returns true if a browser sent the request for a web page.
pub fn is_from_web_page(headers: &HeaderMap) -> bool {
    headers.contains_key(ORIGIN) || headers.contains_key("sec-fetch-site")
}

/// Compares two tokens. The time does not depend on the position of the first difference, so it
/// does not help to guess the token.
fn same(given: &[u8], token: &[u8]) -> bool {
    let differences = given.iter().zip(token).fold(0_u8, |seen, (one, other)| seen | (one ^ other));
    given.len() == token.len() && differences == 0
}

#[cfg(test)]
mod tests {
    use http::Request;
    use http::request::Parts;

    use tokio::sync::watch;

    use super::LoopbackAuth;

    fn parts(uri: &str, headers: &[(&str, &str)]) -> Parts {
        let mut request = Request::builder().uri(uri);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        request.body(()).unwrap().into_parts().0
    }

    #[test]
    fn only_local_programs_with_the_token_pass() {
        let auth = LoopbackAuth::new(2380, Some(watch::channel("secret".to_owned()).1));
        let bearer = ("authorization", "Bearer secret");
        let local = ("host", "localhost:2380");
        for host in ["localhost:2380", "127.0.0.1:2380", "[::1]:2380", "LOCALHOST:2380"] {
            assert!(auth.check(&parts("/", &[("host", host), bearer])).is_ok(), "{host}");
        }
        for (uri, headers) in [
            ("/", vec![local]),
            ("/", vec![local, ("authorization", "Bearer secre")]),
            ("/", vec![local, ("authorization", "Bearer secretx")]),
            ("/", vec![local, ("authorization", "Basic secret")]),
            ("/", vec![local, bearer, ("authorization", "Bearer other")]),
            ("/", vec![bearer]),
            ("/", vec![("host", "localhost"), bearer]),
            ("/", vec![("host", "evil.example:2380"), bearer]),
            ("/", vec![local, ("host", "evil.example"), bearer]),
            ("http://evil.example/", vec![local, bearer]),
            ("/", vec![local, bearer, ("origin", "http://localhost:2380")]),
            ("/", vec![local, bearer, ("sec-fetch-site", "same-origin")]),
        ] {
            let problem = auth.check(&parts(uri, &headers)).unwrap_err().into_problem();
            assert_eq!(problem.status, 403, "{uri} {headers:?}");
            assert!(!problem.detail.contains("secret"), "the token leaks: {}", problem.detail);
        }
    }
}
