//! HTTP requests: the head, which is read before the body, and the API that a path belongs to.

use std::borrow::Cow;

use bytes::Bytes;
use capstan_model::{
    auth::{Acl, Author, Caller, Credential, token::TokenId},
    ids::RequestId,
    processes::lrp::guid::ProcessGuid,
};
use http::{HeaderMap, HeaderValue, Method};
use percent_encoding::percent_decode_str;

use crate::http::{
    error::{InputError, lrps::LrpRefusal},
    memory::Account,
    quote::excerpt,
};

/// The part of an HTTP request that is known before its body is read.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RequestHead<'a> {
    pub(crate) method: &'a Method,
    /// Without the query, as sent.
    pub(crate) path: &'a str,
    /// Without the question mark, as sent; empty when there is none.
    pub(crate) query: &'a str,
    pub(crate) headers: &'a HeaderMap,
    /// The caller; `None` until identified.
    pub(crate) by: Option<&'a Identity>,
    pub(crate) release: Option<ReleaseAttempt>,
}

/// As an extension of an HTTP request, it makes the attempt with this id the caller. Only the node itself can add one.
#[derive(Debug, Clone, Copy)]
pub struct ReleaseAttempt(pub u128);

impl<'a> RequestHead<'a> {
    /// An HTTP request whose caller is not identified yet.
    pub(crate) fn new(method: &'a Method, path: &'a str, query: &'a str, headers: &'a HeaderMap) -> Self {
        Self { method, path, query, headers, by: None, release: None }
    }

    /// The caller; anonymous until identified.
    pub(crate) fn caller(&self) -> Caller {
        self.by.map(|by| by.caller.clone()).unwrap_or_default()
    }

    /// The account for the memory of this call.
    pub(crate) fn account(&self) -> Account {
        Account::Caller(self.caller().name)
    }

    /// The project to which the call is narrowed.
    pub(crate) fn project(&self) -> Option<&'a str> {
        self.by?.project.as_deref()
    }

    /// The caller as the author of a command.
    pub(crate) fn author(&self, acl: Option<Acl>) -> Author {
        self.by.map_or_else(Author::anonymous, |by| by.author(acl))
    }

    /// The token that identifies the caller.
    pub(crate) fn token(&self) -> Option<TokenId> {
        match self.by?.credential {
            Credential::Token(id) => Some(id),
            Credential::None | Credential::Receptor | Credential::Release(_) => None,
        }
    }
}

/// An HTTP request as its handler gets it.
pub(crate) struct HttpRequest<'a> {
    pub(crate) head: &'a RequestHead<'a>,
    pub(crate) params: Params<'a>,
    /// Empty where its route takes none.
    pub(crate) body: Bytes,
}

/// The path parameters of an HTTP request, as sent. Unused ones are empty.
pub(crate) type Params<'a> = [&'a str; 2];

/// The three HTTP APIs and the web UI. Each has its own shapes, also for errors.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ApiFamily {
    /// `/api` and `/version`, as in Spin Cycle.
    SpinCycle,
    /// `/v1`, as in Diego's Receptor.
    Receptor,
    /// Everything else.
    Cluster,
    /// `/ui`, for people: errors are pages too.
    Ui,
    /// `/ui/live`, for the script of the pages: errors are those of [`Self::Cluster`].
    Live,
}

impl ApiFamily {
    /// The header `WWW-Authenticate` of a refusal. The web UI never offers Basic: a browser would keep the
    /// credentials, and send them for pages of other sites too.
    pub(crate) fn challenge(self) -> HeaderValue {
        HeaderValue::from_static(match self {
            Self::Receptor => "Basic realm=\"API Authentication\"",
            Self::SpinCycle | Self::Cluster => "Bearer realm=\"capstan\", Basic realm=\"capstan\"",
            Self::Ui | Self::Live => "Bearer realm=\"capstan\"",
        })
    }

    pub(crate) fn of(path: &str) -> Self {
        let under = |prefix: &str| {
            path.strip_prefix(prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        if under("/api") || path == "/version" {
            Self::SpinCycle
        } else if under("/v1") {
            Self::Receptor
        } else if path == "/ui/live" {
            Self::Live
        } else if under("/ui") {
            Self::Ui
        } else {
            Self::Cluster
        }
    }
}

/// Decodes one segment of a path.
///
/// # Errors
/// [`InputError::Path`] for a `%` that two hexadecimal digits do not follow, and for bytes that are not
/// UTF-8.
pub(crate) fn decode_segment(segment: &str) -> Result<Cow<'_, str>, InputError> {
    let refused = |reason| InputError::Path { segment: segment.chars().take(300).collect(), reason };
    let starts_with_two_hex_digits =
        |text: &str| text.len() >= 2 && text.as_bytes()[..2].iter().all(u8::is_ascii_hexdigit);
    if !segment.split('%').skip(1).all(starts_with_two_hex_digits) {
        return Err(refused("a % must be followed by two hexadecimal digits"));
    }
    percent_decode_str(segment).decode_utf8().map_err(|_| refused("it is not UTF-8 once decoded"))
}

/// The id of a request in a path. A malformed id is an unknown one.
pub(crate) fn request_id(segment: &str) -> Result<RequestId, InputError> {
    segment.parse().map_err(|_| no_such_request(segment))
}

pub(crate) fn no_such_request(id: &str) -> InputError {
    InputError::NoSuchRequest { id: excerpt(id) }
}

/// Reads the guid in a path. A malformed one gets the same error as an unknown one.
pub(crate) fn process_guid(segment: &str) -> Result<ProcessGuid, InputError> {
    let guid = decode_segment(segment)?;
    guid.parse().map_err(|_| LrpRefusal::NoSuchLrp { guid: guid.into_owned() }.into())
}

/// The authenticated caller of an HTTP request.
#[derive(Debug, Clone)]
pub(crate) struct Identity {
    /// The caller, with the roles from the time when the call arrived.
    pub(crate) caller: Caller,
    pub(crate) credential: Credential,
    /// The project to which the call is narrowed.
    pub(crate) project: Option<std::sync::Arc<str>>,
}

impl Identity {
    /// The author of a command; `acl` is that of the request it changes.
    pub(crate) fn author(&self, acl: Option<Acl>) -> Author {
        Author {
            name: self.caller.name.clone().into(),
            credential: self.credential,
            acl,
            project: self.project.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_prefix_has_its_surface() {
        for path in ["/api", "/api/", "/api/v1/nope", "/version"] {
            assert_eq!(ApiFamily::of(path), ApiFamily::SpinCycle, "{path}");
        }
        for path in ["/v1", "/v1/", "/v1/nope", "/v1/version"] {
            assert_eq!(ApiFamily::of(path), ApiFamily::Receptor, "{path}");
        }
        for path in ["/ui", "/ui/", "/ui/requests", "/ui/live/", "/ui/lives"] {
            assert_eq!(ApiFamily::of(path), ApiFamily::Ui, "{path}");
        }
        assert_eq!(ApiFamily::of("/ui/live"), ApiFamily::Live);
        for path in ["/", "/uix", "/apix", "/cluster/v1/variables", "/version/", "//v1/cells", "/v1x", "*"] {
            assert_eq!(ApiFamily::of(path), ApiFamily::Cluster, "{path}");
        }
    }

    #[test]
    fn the_web_ui_never_asks_for_a_password() {
        for api_family in [ApiFamily::Ui, ApiFamily::Live] {
            assert_eq!(api_family.challenge(), "Bearer realm=\"capstan\"");
        }
    }

    #[test]
    fn segments_are_decoded_once() {
        assert_eq!(decode_segment("plain.name-1").unwrap(), "plain.name-1");
        assert_eq!(decode_segment("a%2Fb%41+c").unwrap(), "a/bA+c");
        assert_eq!(decode_segment("%2541").unwrap(), "%41");
        for segment in ["%", "%4", "a%zz", "%+1", "%C3%28", "%é"] {
            assert!(matches!(decode_segment(segment), Err(InputError::Path { .. })), "{segment}");
        }
    }
}
