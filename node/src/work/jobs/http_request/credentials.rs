//! Separates the name and the password from a URL.

use std::borrow::Cow;

use base64::{Engine, engine::general_purpose::STANDARD};
use percent_encoding::percent_decode_str;

/// A URL and the credentials it had.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct AuthenticatedUrl<'a> {
    /// The URL without name and password. It can be logged.
    pub(super) url: Cow<'a, str>,
    /// The `Authorization` header for the name and the password, if there are any.
    pub(super) authorization: Option<String>,
}

impl<'a> AuthenticatedUrl<'a> {
    /// Takes name and password out of a URL. They are percent-encoded there, but not in the header (RFC
    /// 7617). A `%` without two hexadecimal digits after it stands for itself.
    pub(super) fn of(url: &'a str) -> Self {
        let unchanged = Self { url: Cow::Borrowed(url), authorization: None };
        let Some((scheme, rest)) = url.split_once("://") else { return unchanged };
        let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
        let Some((userinfo, _)) = authority.rsplit_once('@') else { return unchanged };
        let host_and_path = &rest[userinfo.len() + 1..];
        let mut credentials: Vec<u8> = percent_decode_str(userinfo).collect();
        // The header needs the colon even without a password.
        if !userinfo.contains(':') {
            credentials.push(b':');
        }
        let authorization = (!userinfo.is_empty()).then(|| format!("Basic {}", STANDARD.encode(credentials)));
        Self { url: Cow::Owned(format!("{scheme}://{host_and_path}")), authorization }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_and_password_are_decoded_and_leave_the_url() {
        let cases = [
            ("http://h/x", "http://h/x", None),
            ("http://bot:secret@h/x?y=a@b", "http://h/x?y=a@b", Some("bot:secret")),
            ("http://bot:p%40ss%3A1@h:80/", "http://h:80/", Some("bot:p@ss:1")),
            ("http://b%c3%B6t:a:b@h", "http://h", Some("b\u{f6}t:a:b")),
            ("http://bot@h", "http://h", Some("bot:")),
            ("http://:secret@h", "http://h", Some(":secret")),
            ("http://bot:100%@h", "http://h", Some("bot:100%")),
            ("http://bot:%zz%4@h", "http://h", Some("bot:%zz%4")),
            ("https://bot:p@[::1]:8443/x", "https://[::1]:8443/x", Some("bot:p")),
            ("http://@h/", "http://h/", None),
            ("http://h/?to=http://a:b@c", "http://h/?to=http://a:b@c", None),
            ("http://h?a@b", "http://h?a@b", None),
        ];
        for (url, called, user) in cases {
            let authorization = user.map(|user| format!("Basic {}", STANDARD.encode(user)));
            assert_eq!(
                AuthenticatedUrl::of(url),
                AuthenticatedUrl { url: called.into(), authorization },
                "{url}"
            );
        }
    }
}
