//! Headers that Capstan defines, and conditions of writes.

use capstan_model::{
    machine::command::{Idempotency, IdempotencyScope, WriteCondition},
    requests::spec_store::SpecsId,
};
use capstan_types::{IDEMPOTENCY_HEADER, INDEX_HEADER};
use http::{
    HeaderMap, HeaderName, HeaderValue,
    header::{IF_MATCH, IF_NONE_MATCH},
};
use xxhash_rust::xxh3::xxh3_128;

use crate::http::{error::InputError, request::RequestHead};

/// The log index of the state that a response shows. In an HTTP request, the least index to wait for.
pub(crate) const INDEX: HeaderName = HeaderName::from_static("x-capstan-index");
/// The code of an error whose status and body cannot show it.
pub(crate) const CODE: HeaderName = HeaderName::from_static("x-capstan-code");
/// Where the next page of a list begins; see [`capstan_types::NEXT_HEADER`].
pub(crate) const NEXT: HeaderName = HeaderName::from_static("x-capstan-next");
/// Confirms the parameter `grep`; see [`capstan_types::FILTERED_HEADER`].
pub(crate) const FILTERED: HeaderName = HeaderName::from_static("x-capstan-filtered");
/// The proxies of the ingress add it to the calls of their visitors.
pub(crate) const VIA_INGRESS: HeaderName = HeaderName::from_static("x-capstan-via-ingress");
/// The version of the specs that a request was built from. A header, because Spin Cycle defines the body.
const SPECS: HeaderName = HeaderName::from_static("x-capstan-specs");
/// The version of Spin Cycle that a response is compatible with.
pub(crate) const SPINCYCLE_VERSION: HeaderName = HeaderName::from_static("x-spincycle-version");
/// Makes a repeated write take effect once.
const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");
/// In bytes.
const IDEMPOTENCY_KEY_LEN_MAX: usize = 255;

/// The least log index that the caller wants to see.
///
/// # Errors
/// [`InputError::Header`] when it is not a number, or given twice.
pub(crate) fn wanted_index(headers: &HeaderMap) -> Result<Option<u64>, InputError> {
    let index = single(headers, &INDEX, INDEX_HEADER)?.map(str::parse::<u64>).transpose();
    index.map_err(|_| refused(INDEX_HEADER, "it must be a log index, a whole number below 2^64"))
}

/// Adds the version of the specs that a request was built from. `None` stands for the specs of a node, which
/// have no version.
pub(crate) fn add_specs_header(headers: &mut HeaderMap, specs: Option<SpecsId>) {
    if let Some(version) = specs {
        let version = HeaderValue::try_from(version.to_string()).expect("digits are legal in a header");
        headers.insert(SPECS, version);
    }
}

/// The condition of a write to a variable: `If-Match: "<revision>"` or `If-None-Match: *`.
///
/// # Errors
/// [`InputError::Header`] for any other form, and for both at once.
pub(crate) fn condition(headers: &HeaderMap) -> Result<WriteCondition, InputError> {
    let matching = single(headers, &IF_MATCH, "If-Match")?;
    let none_matching = single(headers, &IF_NONE_MATCH, "If-None-Match")?;
    match (matching, none_matching) {
        (None, None) => Ok(WriteCondition::Any),
        (None, Some("*")) => Ok(WriteCondition::Absent),
        (None, Some(_)) => {
            Err(refused("If-None-Match", "only * is supported, which means that the variable must not exist"))
        }
        (Some(tag), None) => Ok(WriteCondition::Revision(revision(tag)?)),
        (Some(_), Some(_)) => Err(refused("If-Match", "it cannot be combined with If-None-Match")),
    }
}

/// Reads the version of the specs that a push expects to replace: `If-Match: "<version>"`, or `If-None-Match: *` if
/// there are no specs yet. One header is required, so that a push never overwrites specs that the caller has not seen.
///
/// # Errors
/// [`InputError::Header`] for any other form, for both at once, and for neither.
pub(crate) fn expected_specs(headers: &HeaderMap) -> Result<Option<SpecsId>, InputError> {
    const EXPECTED: &str = "it must be one version in quotes, 64 characters of 0-9 a-f";
    let matching = single(headers, &IF_MATCH, "If-Match")?;
    let none_matching = single(headers, &IF_NONE_MATCH, "If-None-Match")?;
    match (matching, none_matching) {
        (Some(tag), None) => {
            let version = tag.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
            let version = version.and_then(|version| version.parse().ok());
            version.map(Some).ok_or_else(|| refused("If-Match", EXPECTED))
        }
        (None, Some("*")) => Ok(None),
        (None, Some(_)) => {
            Err(refused("If-None-Match", "only * is supported, which means that no specs were pushed yet"))
        }
        (None, None) => Err(refused(
            "If-Match",
            "it must name the current version; send If-None-Match: * if there is none",
        )),
        (Some(_), Some(_)) => Err(refused("If-Match", "it cannot be combined with If-None-Match")),
    }
}

/// The revision of the members that the caller has seen: `If-Match: "<revision>"`. Without the header, any
/// revision will do.
///
/// # Errors
/// [`InputError::Header`] for any other form.
pub(crate) fn seen_members(headers: &HeaderMap) -> Result<Option<u64>, InputError> {
    single(headers, &IF_MATCH, "If-Match")?.map(revision).transpose()
}

/// The version of an LRP that a change expects: `If-Match: "<version>"`. Without the header, any version will
/// do.
///
/// # Errors
/// [`InputError::Header`] for any other form.
pub(crate) fn expected_version(headers: &HeaderMap) -> Result<Option<u32>, InputError> {
    let expected = single(headers, &IF_MATCH, "If-Match")?.map(revision).transpose()?;
    // A number that is too large becomes version 0, which no LRP has.
    Ok(expected.map(|version| u32::try_from(version).unwrap_or(0)))
}

/// The revision in an entity tag. A tag that no object ever had becomes revision 0, which matches none.
fn revision(tag: &str) -> Result<u64, InputError> {
    let quoted =
        tag.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).filter(|inner| !inner.contains('"'));
    match quoted {
        // `parse` would accept a plus sign, which no entity tag has.
        Some(digits) if digits.starts_with('+') => Ok(0),
        Some(digits) => Ok(digits.parse().unwrap_or(0)),
        None => Err(refused("If-Match", "it must be one revision in quotes, such as \"7\"")),
    }
}

/// The idempotency key of an HTTP request, with a hash of its body.
///
/// # Errors
/// [`InputError::Header`] for a key that is empty, too long or not visible ASCII.
pub(crate) fn idempotency(head: &RequestHead<'_>, body: &[u8]) -> Result<Option<Idempotency>, InputError> {
    let Some(key) = single(head.headers, &IDEMPOTENCY_KEY, IDEMPOTENCY_HEADER)? else { return Ok(None) };
    let legal =
        (1..=IDEMPOTENCY_KEY_LEN_MAX).contains(&key.len()) && key.bytes().all(|b| b.is_ascii_graphic());
    if !legal {
        return Err(refused(IDEMPOTENCY_HEADER, "it must have 1 to 255 visible ASCII characters"));
    }
    let mut scope = IdempotencyScope {
        caller: head.caller().name,
        method: head.method.as_str().into(),
        path: head.path.into(),
        key: key.into(),
    };
    capstan_model::mutant!("key-scope-without-path", scope.path = "".into());
    // The project counts as a part of the body, so a key cannot be reused for another project.
    let project_hash = head.project().map_or(0, |project| xxh3_128(project.as_bytes()));
    Ok(Some(Idempotency { scope, body_hash: xxh3_128(body) ^ project_hash }))
}

/// The project to which the caller narrows its roles.
pub(crate) fn project(headers: &HeaderMap) -> Result<Option<&str>, InputError> {
    static PROJECT: HeaderName = HeaderName::from_static("x-capstan-project");
    single(headers, &PROJECT, capstan_types::PROJECT_HEADER)
}

/// The entity tag of a revision.
pub(crate) fn etag(revision: u64) -> HeaderValue {
    HeaderValue::try_from(format!("\"{revision}\"")).expect("digits and quotes are legal in a header")
}

/// The value of a header that may be given once.
///
/// # Errors
/// [`InputError::Header`] when it is given twice, or is not visible ASCII.
pub(crate) fn single<'a>(
    headers: &'a HeaderMap,
    name: &HeaderName,
    shown: &'static str,
) -> Result<Option<&'a str>, InputError> {
    let mut values = headers.get_all(name).iter();
    let Some(value) = values.next() else { return Ok(None) };
    if values.next().is_some() {
        return Err(refused(shown, "it must be given once"));
    }
    value.to_str().map(Some).map_err(|_| refused(shown, "it must be visible ASCII"))
}

/// `reason` says what the header must be.
pub(crate) fn refused(name: &'static str, reason: &'static str) -> InputError {
    InputError::Header { name, reason }
}

#[cfg(test)]
mod tests {
    use http::Method;

    use super::*;

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        pairs
            .iter()
            .map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_str(value).unwrap()))
            .collect()
    }

    #[test]
    fn conditions_are_revisions_or_absence() {
        let cases = [
            (&[][..], Some(WriteCondition::Any)),
            (&[("if-match", "\"7\"")], Some(WriteCondition::Revision(7))),
            (&[("if-match", "\"abc\"")], Some(WriteCondition::Revision(0))),
            (&[("if-match", "\"+7\"")], Some(WriteCondition::Revision(0))),
            (&[("if-none-match", "*")], Some(WriteCondition::Absent)),
            (&[("if-match", "7")], None),
            (&[("if-match", "\"7\", \"8\"")], None),
            (&[("if-match", "W/\"7\"")], None),
            (&[("if-none-match", "\"7\"")], None),
            (&[("if-match", "\"7\""), ("if-none-match", "*")], None),
        ];
        for (pairs, expected) in cases {
            assert_eq!(condition(&headers(pairs)).ok(), expected, "{pairs:?}");
        }
    }

    #[test]
    fn an_expected_version_is_in_quotes() {
        let of = |pairs: &[(&'static str, &str)]| expected_version(&headers(pairs)).ok();
        assert_eq!(of(&[]), Some(None));
        assert_eq!(of(&[("if-match", "\"7\"")]), Some(Some(7)));
        assert_eq!(of(&[("if-match", "\"4294967296\"")]), Some(Some(0)));
        assert_eq!(of(&[("if-match", "7")]), None);
    }

    #[test]
    fn an_index_is_a_plain_number() {
        let cases =
            [("0", Some(0)), ("18446744073709551615", Some(u64::MAX)), ("18446744073709551616", None)];
        for (text, expected) in cases.into_iter().chain([("-1", None), ("", None), ("1.5", None)]) {
            assert_eq!(
                wanted_index(&headers(&[("x-capstan-index", text)])).ok().flatten(),
                expected,
                "{text:?}"
            );
        }
        let twice = headers(&[("x-capstan-index", "1"), ("x-capstan-index", "2")]);
        assert!(wanted_index(&twice).is_err());
    }

    #[test]
    fn an_idempotency_key_is_visible_ascii() {
        let longest = "k".repeat(255);
        let too_long = "k".repeat(256);
        for (key, legal) in [("a", true), (&*longest, true), (&*too_long, false), ("", false), ("a b", false)]
        {
            let headers = headers(&[("idempotency-key", key)]);
            let head = RequestHead::new(&Method::PUT, "/x", "", &headers);
            assert_eq!(idempotency(&head, b"body").is_ok(), legal, "{key:?}");
        }
    }

    #[test]
    fn the_same_key_with_another_body_has_another_hash() {
        let headers = headers(&[("idempotency-key", "k")]);
        let head = RequestHead::new(&Method::PUT, "/x", "", &headers);
        let of = |body| idempotency(&head, body).unwrap().unwrap();
        assert_eq!(of(b"a"), of(b"a"));
        assert_eq!(of(b"a").scope, of(b"b").scope);
        assert_ne!(of(b"a").body_hash, of(b"b").body_hash);
    }
}
