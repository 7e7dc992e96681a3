//! The headers that protect the pages. No page has an exception.

use http::{
    HeaderValue,
    header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS},
};

use crate::http::response::Response;

/// Browsers run no script and use no style that is not a file of this node. No other site can show the pages
/// in a frame, and the pages can call no other site.
const POLICY: HeaderValue = HeaderValue::from_static(
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
     form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
);
const NOT_STORED: HeaderValue = HeaderValue::from_static("no-store");

/// Adds the security headers to a response under `/ui`. It also forbids caching, unless the response has its own
/// `Cache-Control`, as assets with a hash in their names do.
pub(crate) fn add_security_headers(response: &mut Response) {
    let headers = response.headers_mut();
    headers.insert(CONTENT_SECURITY_POLICY, POLICY);
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(REFERRER_POLICY, HeaderValue::from_static("same-origin"));
    headers.entry(CACHE_CONTROL).or_insert(NOT_STORED);
}
