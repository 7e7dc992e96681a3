//! Headers for browsers that call from pages of other origins.

use http::{
    HeaderMap, HeaderName, HeaderValue, StatusCode,
    header::{
        ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
        ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_REQUEST_HEADERS, ACCESS_CONTROL_REQUEST_METHOD, ORIGIN,
    },
};

use crate::http::response::{Response, empty};

/// Allows all methods and headers that the browser names.
pub(super) fn preflight(headers: &HeaderMap) -> Response {
    let mut response = empty(StatusCode::OK);
    let echoed = |name: HeaderName| headers.get(name).cloned().unwrap_or(HeaderValue::from_static(""));
    let methods = echoed(ACCESS_CONTROL_REQUEST_METHOD);
    let names = echoed(ACCESS_CONTROL_REQUEST_HEADERS);
    response.headers_mut().insert(ACCESS_CONTROL_ALLOW_METHODS, methods);
    response.headers_mut().insert(ACCESS_CONTROL_ALLOW_HEADERS, names);
    response
}

/// Allows the page's origin to read the response.
pub(super) fn allow_origin(headers: &HeaderMap, response: &mut Response) {
    let origin = headers.get(ORIGIN).filter(|origin| !matches!(origin.as_bytes(), b"" | b"*"));
    if let Some(origin) = origin {
        response.headers_mut().insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
        response.headers_mut().insert(ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(response: &Response) -> Vec<(&str, &str)> {
        response.headers().iter().map(|(name, value)| (name.as_str(), value.to_str().unwrap())).collect()
    }

    #[test]
    fn a_preflight_echoes_what_is_asked_for() {
        let sent = [
            (ACCESS_CONTROL_REQUEST_METHOD, HeaderValue::from_static("POST")),
            (ACCESS_CONTROL_REQUEST_HEADERS, HeaderValue::from_static("X-A")),
        ];
        let response = preflight(&HeaderMap::from_iter(sent));
        let expected = [("access-control-allow-methods", "POST"), ("access-control-allow-headers", "X-A")];
        assert_eq!(shown(&response), expected);
        let response = preflight(&HeaderMap::new());
        assert_eq!(response.status(), StatusCode::OK);
        assert_eq!(shown(&response), expected.map(|(name, _)| (name, "")));
    }

    #[test]
    fn an_origin_is_echoed_unless_it_is_none() {
        for (origin, echoed) in [("http://e.com", true), ("null", true), ("*", false), ("", false)] {
            let mut response = empty(StatusCode::NOT_FOUND);
            allow_origin(
                &HeaderMap::from_iter([(ORIGIN, HeaderValue::from_str(origin).unwrap())]),
                &mut response,
            );
            let expected =
                [("access-control-allow-origin", origin), ("access-control-allow-credentials", "true")];
            assert_eq!(shown(&response), if echoed { &expected[..] } else { &[] }, "{origin}");
        }
    }
}
