//! Builds the call that follows a redirection.
//!
//! The HTTP client could follow redirections itself. But it treats another port of a host as the same server,
//! and would send the password to it.

use http::{
    Method, Request, Response, StatusCode,
    header::{AUTHORIZATION, CONTENT_TYPE, COOKIE, HOST, LOCATION, PROXY_AUTHORIZATION},
};
use url::Url;

use super::credentials::AuthenticatedUrl;

/// The headers that are sent only to the same origin: scheme, host and port.
const SAME_ORIGIN_HEADERS: [http::HeaderName; 4] = [AUTHORIZATION, PROXY_AUTHORIZATION, COOKIE, HOST];

/// Why a redirection is not followed.
#[derive(Debug, thiserror::Error)]
pub(super) enum RedirectError {
    #[error("redirected to an invalid URL: {0}")]
    Url(#[from] url::ParseError),
    #[error("redirected to an invalid URL: {0}")]
    Request(#[from] http::Error),
    #[error(
        "got {status} with a location at {origin}; use that URL, or expect the status {} if it means success",
        .status.as_u16()
    )]
    NotSafe { status: StatusCode, origin: String },
}

/// Returns the next call, or `None` if the response is the last one.
///
/// # Errors
/// The location is not a valid URL, or the call may change something. Such a call is never sent twice, and only 303
/// says that the server has processed it. Errors leave out the path of the location, which may have a secret.
pub(super) fn after<A>(
    last_request: &Request<()>,
    has_body: bool,
    response: &Response<A>,
) -> Result<Option<Request<()>>, RedirectError> {
    let status = response.status();
    if !status.is_redirection() || status == StatusCode::NOT_MODIFIED {
        return Ok(None);
    }
    let Some(location) = response.headers().get(LOCATION) else { return Ok(None) };
    let location = String::from_utf8_lossy(location.as_bytes());
    let old_url = Url::parse(&last_request.uri().to_string())?;
    let new_url = old_url.join(&location)?;
    let method = match status {
        StatusCode::SEE_OTHER if last_request.method() != Method::HEAD => &Method::GET,
        _ if last_request.method().is_safe() && !has_body => last_request.method(),
        _ => {
            return Err(RedirectError::NotSafe { status, origin: new_url.origin().ascii_serialization() });
        }
    };
    let target = AuthenticatedUrl::of(new_url.as_str());

    let mut request = Request::builder().method(method).uri(&*target.url).body(())?;
    let headers = request.headers_mut();
    headers.clone_from(last_request.headers());
    headers.remove(CONTENT_TYPE);
    if old_url.origin() != new_url.origin() {
        for name in SAME_ORIGIN_HEADERS {
            headers.remove(name);
        }
    }
    if let Some(authorization) = target.authorization {
        let value = authorization.try_into().expect("base64 is fit for a header");
        headers.insert(AUTHORIZATION, value);
    }
    Ok(Some(request))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn next(method: &str, status: u16, location: &str) -> Option<Request<()>> {
        let last = Request::builder()
            .method(method)
            .uri("http://h:8080/a/b?c")
            .header(AUTHORIZATION, "Basic x")
            .header(PROXY_AUTHORIZATION, "Basic p")
            .header(COOKIE, "y")
            .header(HOST, "other")
            .header(CONTENT_TYPE, "text/plain")
            .header("X-Own", "z");
        let response = Response::builder().status(status).header(LOCATION, location).body(()).unwrap();
        after(&last.body(()).unwrap(), false, &response).ok().flatten()
    }

    #[test]
    fn only_the_same_scheme_host_and_port_gets_the_password() {
        let cases = [
            ("/x", "http://h:8080/x", true),
            ("x?y", "http://h:8080/a/x?y", true),
            ("../x", "http://h:8080/x", true),
            ("http://h:8080/x", "http://h:8080/x", true),
            ("http://H:8080/x", "http://h:8080/x", true),
            ("//h:8080", "http://h:8080/", true),
            ("http://h:8081/x", "http://h:8081/x", false),
            ("http://h/x", "http://h/x", false),
            ("//h/x", "http://h/x", false),
            ("https://h:8080/x", "https://h:8080/x", false),
            ("http://sub.h:8080/x", "http://sub.h:8080/x", false),
        ];
        for (location, called, is_same) in cases {
            let next = next("GET", 302, location).unwrap();
            assert_eq!(next.uri(), called, "{location}");
            for name in SAME_ORIGIN_HEADERS {
                assert_eq!(next.headers().contains_key(&name), is_same, "{location}: {name}");
            }
            assert_eq!(next.headers()["x-own"], "z", "{location}");
        }
    }

    #[test]
    fn a_password_in_the_new_url_is_sent_there() {
        let next = next("GET", 302, "http://bot:p%40ss@other/x").unwrap();
        assert_eq!(next.uri(), "http://other/x");
        assert_eq!(next.headers()[AUTHORIZATION], "Basic Ym90OnBAc3M=");
    }

    #[test]
    fn a_change_is_neither_dropped_nor_sent_twice() {
        let cases = [
            ("GET", 301, Some("GET")),
            ("HEAD", 303, Some("HEAD")),
            ("POST", 303, Some("GET")),
            ("POST", 301, None),
            ("DELETE", 302, None),
            ("GET", 307, Some("GET")),
            ("OPTIONS", 308, Some("OPTIONS")),
            ("POST", 307, None),
            ("PUT", 308, None),
            ("DELETE", 307, None),
            ("GET", 304, None),
            ("GET", 201, None),
        ];
        for (method, status, then) in cases {
            let next = next(method, status, "/x");
            assert_eq!(next.as_ref().map(|next| next.method().as_str()), then, "{method} {status}");
            assert!(next.is_none_or(|next| !next.headers().contains_key(CONTENT_TYPE)), "{method} {status}");
        }
    }

    #[test]
    fn an_invalid_location_is_an_error() {
        let last = Request::builder().uri("http://h/").body(()).unwrap();
        let response = Response::builder().status(302).header(LOCATION, "http://[/").body(()).unwrap();
        let error = after(&last, false, &response).unwrap_err().to_string();
        assert!(error.starts_with("redirected to an invalid URL: "), "{error}");
    }
}
