//! Parses the query, the path and the conditional headers of a request.
//!
//! Everything unknown is refused with an error that names it. Otherwise a typing error could
//! silently drop a precondition. The handlers decide what the values mean.

use std::borrow::Cow;

use bytes::Bytes;
use http::HeaderMap;
use http::header::{ACCEPT, IF_MATCH, IF_NONE_MATCH};
use quorumd_base::{LeaseId, Revision, Span, limits};
use quorumd_client::messages::{DurationText, HexId};
use quorumd_engine::state::{Condition, IdempotencyKey};

use super::foreign;
use super::problem::ApiError;
use crate::host::percent_decoded;
use crate::node::Consistency;

/// The parameters of a query. Each is known to the handler and occurs once.
#[derive(Debug)]
pub struct Params<'a> {
    pairs: Vec<(&'a str, Cow<'a, [u8]>)>,
}

impl<'a> Params<'a> {
    /// Parses a query. The request may use the parameters in `allowed`, and `timeout`.
    pub fn parse(query: Option<&'a str>, allowed: &[&str]) -> Result<Self, ApiError> {
        Self::parse_at("", query, allowed)
    }

    /// Like [`parse`](Self::parse), with advice that suits the request's path.
    pub fn parse_at(
        path: &str,
        query: Option<&'a str>,
        allowed: &[&str],
    ) -> Result<Self, ApiError> {
        let mut pairs: Vec<(&str, Cow<'a, [u8]>)> = Vec::new();
        for part in query.unwrap_or_default().split('&').filter(|part| !part.is_empty()) {
            let (name, value) = part.split_once('=').unwrap_or((part, ""));
            if name != "timeout" && !allowed.contains(&name) {
                let known = [&["timeout"], allowed].concat().join(", ");
                let detail =
                    format!("unknown query parameter {name:?}; this request accepts: {known}");
                let advice = foreign::for_parameter(path, name);
                return Err(ApiError::invalid(detail).with_advice(advice.as_deref()));
            }
            if pairs.iter().any(|(known, _)| *known == name) {
                return Err(ApiError::invalid(format!("query parameter {name:?} occurs twice")));
            }
            let value = decode(value, PlusMeaning::IsSpace)
                .ok_or_else(|| ApiError::invalid(format!("{name:?} has an invalid % escape")))?;
            pairs.push((name, value));
        }
        Ok(Self { pairs })
    }

    /// Returns the bytes of a parameter.
    pub fn bytes(&self, name: &str) -> Option<Bytes> {
        self.raw(name).map(Bytes::copy_from_slice)
    }

    /// Returns a parameter that is a number.
    pub fn number(&self, name: &str) -> Result<Option<u64>, ApiError> {
        let Some(raw) = self.raw(name) else { return Ok(None) };
        let digits = !raw.is_empty() && raw.iter().all(u8::is_ascii_digit);
        let number = std::str::from_utf8(raw).ok().and_then(|text| text.parse().ok());
        match number {
            Some(number) if digits => Ok(Some(number)),
            _ => Err(ApiError::invalid(format!("{name:?} is not a number from 0 to 2^64 - 1"))),
        }
    }

    /// Returns a parameter that is a revision.
    pub fn revision(&self, name: &str) -> Result<Option<Revision>, ApiError> {
        Ok(self.number(name)?.map(Revision))
    }

    /// Returns a parameter that is `true` or `false`. An absent one is false.
    pub fn flag(&self, name: &str) -> Result<bool, ApiError> {
        match self.raw(name) {
            None | Some(b"false") => Ok(false),
            Some(b"true") => Ok(true),
            Some(_) => Err(ApiError::invalid(format!("{name:?} is neither true nor false"))),
        }
    }

    /// Returns a parameter that is the id of a lease.
    pub fn lease(&self, name: &str) -> Result<Option<LeaseId>, ApiError> {
        self.raw(name).map(|raw| lease_id(raw, name)).transpose()
    }

    /// Returns a parameter that is a duration.
    pub fn duration(&self, name: &str) -> Result<Option<Span>, ApiError> {
        let Some(raw) = self.raw(name) else { return Ok(None) };
        let text = String::from_utf8_lossy(raw);
        let duration = DurationText::parse(&text)
            .map_err(|error| ApiError::invalid(format!("{name:?}: {text:?} {error}")))?;
        Ok(Some(span(duration)))
    }

    /// Returns `for`: the length of a step or of a timed lock.
    pub fn length(&self) -> Result<Option<Span>, ApiError> {
        match self.duration("for")? {
            Some(length) if length < Span::from_millis(1) || length > limits::STEP_MAX => {
                Err(ApiError::invalid("\"for\" must be from 1ms to 12h"))
            }
            length => Ok(length),
        }
    }

    /// Returns the longest time that the request may take.
    pub fn timeout(&self) -> Result<Span, ApiError> {
        let span = self.duration("timeout")?.unwrap_or(limits::TIMEOUT_DEFAULT);
        if span == Span::ZERO || span > limits::TIMEOUT_MAX {
            let max = limits::TIMEOUT_MAX.as_millis() / 1_000;
            return Err(ApiError::invalid(format!("\"timeout\" must be from 1ms to {max}s")));
        }
        Ok(span)
    }

    /// Returns how new the state must be for a read.
    pub fn consistency(&self) -> Result<Freshness, ApiError> {
        let local = match self.raw("consistency") {
            None | Some(b"linearizable") => false,
            Some(b"local") => true,
            Some(_) => {
                return Err(ApiError::invalid("\"consistency\" is neither local nor linearizable"));
            }
        };
        Ok(Freshness { local, min_revision: self.revision("min_revision")? })
    }

    fn raw(&self, name: &str) -> Option<&[u8]> {
        self.pairs.iter().find(|(known, _)| *known == name).map(|(_, value)| value.as_ref())
    }
}

/// The requirements of a read on the state that it reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Freshness {
    /// True if the state of this node is sufficient, even if other nodes have a newer one.
    pub local: bool,
    /// The state must have this revision or a later one.
    pub min_revision: Option<Revision>,
}

impl Freshness {
    /// Returns the steps to wait for before the read, in order.
    pub fn read_barriers(self) -> impl Iterator<Item = Consistency> {
        let confirmed = (!self.local).then_some(Consistency::Linearizable);
        let own = (self.local || self.min_revision.is_some())
            .then_some(Consistency::Local { min_revision: self.min_revision });
        confirmed.into_iter().chain(own)
    }
}

/// Converts a duration. One that is too long becomes the longest span.
pub fn span(duration: DurationText) -> Span {
    Span::from_duration(duration.0)
}

/// Parses the id of a lease. `name` is the name of the parameter in error messages.
pub fn lease_id(raw: &[u8], name: &str) -> Result<LeaseId, ApiError> {
    let text = String::from_utf8_lossy(raw);
    let id: HexId =
        text.parse().map_err(|error| ApiError::invalid(format!("\"{name}\": {text:?} {error}")))?;
    Ok(LeaseId(id.0))
}

/// Returns the part of a query that sets the parameter `name`, without validating anything.
pub fn find_param<'q>(query: &'q str, name: &str) -> Option<&'q str> {
    query.split('&').find(|part| part.split('=').next() == Some(name))
}

/// Returns the name at the end of a path, percent-decoded once. `what` describes it in error
/// messages.
pub fn path_bytes(raw: &str, what: &str) -> Result<Bytes, ApiError> {
    match decode(raw, PlusMeaning::IsPlus) {
        Some(decoded) if decoded.is_empty() => {
            Err(ApiError::invalid(format!("the {what} is empty")))
        }
        Some(decoded) => Ok(Bytes::copy_from_slice(&decoded)),
        None => Err(ApiError::invalid(format!("the {what} has an invalid % escape"))),
    }
}

/// The meaning of `+`. Every form encoder writes a space in a query as `+`, but none does in a
/// path.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PlusMeaning {
    IsPlus,
    IsSpace,
}

fn decode(text: &str, plus: PlusMeaning) -> Option<Cow<'_, [u8]>> {
    match plus {
        PlusMeaning::IsSpace if text.contains('+') => {
            let text = text.replace('+', " ");
            percent_decoded(text.as_bytes()).map(|decoded| Cow::Owned(decoded.into_owned()))
        }
        _ => percent_decoded(text.as_bytes()),
    }
}

/// Parses `If-Match` and `If-None-Match` of a write.
pub fn condition(headers: &HeaderMap) -> Result<Condition, ApiError> {
    let matches = single_header(headers, IF_MATCH)?;
    let none = single_header(headers, IF_NONE_MATCH)?;
    match (matches, none) {
        (None, None) => Ok(Condition::None),
        (Some(tag), None) => match revision_of(tag.trim()) {
            Some(Revision(0)) => Ok(Condition::Absent),
            Some(revision) => Ok(Condition::ModRevision(revision)),
            None => Err(ApiError::invalid(
                "\"If-Match\" must be one revision in double quotes, such as \"42\"",
            )),
        },
        (None, Some(tag)) if tag.trim() == "*" => Ok(Condition::Absent),
        (None, Some(_)) => Err(ApiError::invalid("\"If-None-Match\" of a write must be *")),
        (Some(_), Some(_)) => {
            Err(ApiError::invalid("\"If-Match\" and \"If-None-Match\" exclude each other"))
        }
    }
}

/// The `If-None-Match` header of a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IfNoneMatch {
    /// The header is absent.
    Absent,
    /// `*`: the caller has some revision, and any one is good enough.
    Any,
    /// The caller has these revisions.
    Revisions(Vec<Revision>),
}

impl IfNoneMatch {
    /// Parses the header.
    pub fn parse(headers: &HeaderMap) -> Result<Self, ApiError> {
        if headers.contains_key(IF_MATCH) {
            return Err(ApiError::invalid("only writes accept \"If-Match\""));
        }
        let Some(text) = single_header(headers, IF_NONE_MATCH)? else { return Ok(Self::Absent) };
        if text.trim() == "*" {
            return Ok(Self::Any);
        }
        let tags = text.split(',').map(|tag| tag.trim());
        let revisions = tags.map(|tag| revision_of(tag.strip_prefix("W/").unwrap_or(tag)));
        revisions.collect::<Option<Vec<_>>>().map(Self::Revisions).ok_or_else(|| {
            ApiError::invalid(
                "\"If-None-Match\" must be revisions in double quotes, such as \"42\"",
            )
        })
    }

    /// Returns true if the caller already has this revision.
    pub fn holds(&self, revision: Revision) -> bool {
        match self {
            Self::Absent => false,
            Self::Any => true,
            Self::Revisions(revisions) => revisions.contains(&revision),
        }
    }
}

/// Parses a revision in double quotes.
fn revision_of(tag: &str) -> Option<Revision> {
    let digits = tag.strip_prefix('"')?.strip_suffix('"')?;
    let plain = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    if plain { digits.parse().ok().map(Revision) } else { None }
}

/// Returns a header that may occur only once.
fn single_header(headers: &HeaderMap, name: http::HeaderName) -> Result<Option<&str>, ApiError> {
    let mut values = headers.get_all(&name).iter();
    let first = values.next();
    let second = values.next();
    match (first.map(|value| value.to_str()), second) {
        (None, _) => Ok(None),
        (Some(Ok(text)), None) => Ok(Some(text)),
        _ => Err(ApiError::invalid(format!("header \"{name}\" occurs twice or is not ASCII"))),
    }
}

/// Parses the `Idempotency-Key` header.
pub fn idempotency(headers: &HeaderMap, uid: u32) -> Result<Option<IdempotencyKey>, ApiError> {
    const NAME: http::HeaderName = http::HeaderName::from_static("idempotency-key");
    let Some(text) = single_header(headers, NAME)? else { return Ok(None) };
    let visible = text.bytes().all(|byte| byte.is_ascii_graphic());
    if text.is_empty() || text.len() > limits::IDEMPOTENCY_KEY_BYTES_MAX || !visible {
        return Err(ApiError::invalid(
            "\"Idempotency-Key\" is not 1 to 128 visible ASCII characters",
        ));
    }
    Ok(Some(IdempotencyKey::new(uid, text)))
}

/// Returns true if the `Accept` header names the media type `other`, and does not rank it below the
/// `usual` one of the response (RFC 9110, section 12.5.1).
pub fn prefers(headers: &HeaderMap, other: &str, usual: &str) -> bool {
    let Some(of_other) = quality(headers, other).filter(|quality| *quality > 0.0) else {
        return false;
    };
    // The most specific range counts.
    let family = format!("{}/*", usual.split('/').next().unwrap_or_default());
    let of_usual = [usual, &family, "*/*"].into_iter().find_map(|range| quality(headers, range));
    of_usual.is_none_or(|of_usual| of_other >= of_usual)
}

/// Returns the highest weight that the `Accept` header gives to exactly this range.
fn quality(headers: &HeaderMap, range: &str) -> Option<f32> {
    let values = headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
    let weights = values.flat_map(|value| value.split(',')).filter_map(|item| {
        let mut parts = item.split(';').map(str::trim);
        parts.next().filter(|name| name.eq_ignore_ascii_case(range))?;
        let weight = parts.find_map(|part| part.strip_prefix(['q', 'Q'])?.strip_prefix('='));
        weight.unwrap_or("1").parse().ok()
    });
    weights.reduce(f32::max)
}
