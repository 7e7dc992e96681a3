//! The id and the span of an HTTP request. The id is in the response, in the message of a 5xx, and in the
//! logs of all nodes that work on the request.

use std::sync::{
    OnceLock,
    atomic::{AtomicU64, Ordering},
};

use capstan_model::ids::Incarnation;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Uri};
use tracing::{Span, error_span};
use xxhash_rust::xxh3::xxh3_64;

pub(crate) const HEADER: HeaderName = HeaderName::from_static("x-request-id");
/// The longest id of a client or a proxy, in bytes.
const SENT_BYTES_MAX: usize = 64;
/// The log cuts longer paths, in bytes.
const LOGGED_PATH_BYTES_MAX: usize = 512;

tokio::task_local! {
    static CURRENT: Scope;
}

/// The HTTP request whose handler runs on this task.
struct Scope {
    id: HttpRequestId,
    method: Method,
    uri: Uri,
    span: OnceLock<Span>,
}

/// Returns the tracing span of the current HTTP request. It is created on first use, because creating it takes about a
/// fifth of the time of a read request.
pub(crate) fn span() -> Span {
    let span = CURRENT.try_with(|Scope { id, method, uri, span }| {
        // Log only the path. The query and the headers may hold secrets.
        let path = &uri.path()[..uri.path().floor_char_boundary(LOGGED_PATH_BYTES_MAX)];
        // The span has the level `error`, so that it is enabled at every log level.
        span.get_or_init(|| error_span!("http", id = %id.as_str(), %method, %path)).clone()
    });
    span.unwrap_or_else(|_| Span::none())
}

/// Names one HTTP request. It has only letters, digits and `-_.`, so it is safe in logs, pages and headers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpRequestId(HeaderValue);

impl HttpRequestId {
    /// `None` if `id` is empty, too long or has other characters.
    pub fn parse(id: &[u8]) -> Option<Self> {
        let is_safe = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_.".contains(byte);
        let is_valid = (1..=SENT_BYTES_MAX).contains(&id.len()) && id.iter().all(is_safe);
        if !is_valid {
            return None;
        }
        HeaderValue::from_bytes(id).ok().map(Self)
    }

    /// The id of the HTTP request whose handler runs on this task.
    pub fn current() -> Option<Self> {
        CURRENT.try_with(|scope| scope.id.clone()).ok()
    }

    pub fn as_str(&self) -> &str {
        self.0.to_str().expect("an id is ASCII")
    }

    /// Makes this the current id while `handler` runs.
    pub(crate) fn scope<F: Future>(
        &self,
        method: Method,
        uri: Uri,
        handler: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        CURRENT.scope(Scope { id: self.clone(), method, uri, span: OnceLock::new() }, handler)
    }

    pub(crate) fn into_header(self) -> HeaderValue {
        self.0
    }
}

/// Generates ids by counting from a number that is random for each incarnation.
pub(crate) struct RequestIds(AtomicU64);

impl RequestIds {
    pub(crate) fn new(incarnation: Incarnation) -> Self {
        Self(AtomicU64::new(xxh3_64(incarnation.to_string().as_bytes())))
    }

    /// The id that a proxy or the client has sent, if it is valid; otherwise a new one.
    pub(crate) fn of(&self, headers: &HeaderMap) -> HttpRequestId {
        headers.get(HEADER).and_then(|sent| HttpRequestId::parse(sent.as_bytes())).unwrap_or_else(|| {
            let number = self.0.fetch_add(1, Ordering::Relaxed);
            // The number as 16 hexadecimal digits, the most significant one first.
            let digits: [u8; 16] =
                std::array::from_fn(|at| b"0123456789abcdef"[(number >> (60 - 4 * at)) as usize & 15]);
            HttpRequestId(HeaderValue::from_bytes(&digits).expect("digits are legal in a header"))
        })
    }
}

#[cfg(test)]
mod tests {
    use capstan_model::ids::NodeId;

    use super::*;

    #[test]
    fn only_a_safe_id_of_the_client_is_kept() {
        let ids = RequestIds::new(Incarnation { node: NodeId(1), boot: 2, nonce: 3 });
        let id_of = |sent: &str| ids.of(&HeaderMap::from_iter([(HEADER, sent.parse().unwrap())]));
        let uuid = "0b7e7dee-87a1-4c2f-9e0a-3d1f5c6b7a88";
        assert_eq!(id_of(uuid).as_str(), uuid);
        let generated = ["", "a b", "<b>", "é", &"a".repeat(65)].map(id_of);
        assert!(generated.iter().all(|id| id.as_str().len() == 16), "{generated:?}");
        assert!(generated.windows(2).all(|pair| pair[0] != pair[1]), "{generated:?}");
    }
}
