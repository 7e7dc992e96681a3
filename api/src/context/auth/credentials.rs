//! The credentials of an HTTP request: `Authorization: Bearer ID.SECRET`, or `Basic` with a token's id and
//! secret.

use std::borrow::Cow;

use base64::{Engine, prelude::BASE64_STANDARD};
use capstan_model::auth::token::{SecretHash, TokenId};
use http::{HeaderMap, header::AUTHORIZATION};

use super::secret;
use crate::{context::access::cookie_of, http::error::InputError};

/// The credentials that an HTTP request presents.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Credentials {
    Nothing,
    Token {
        id: TokenId,
        hash: SecretHash,
    },
    /// Legal in the header, but not the form of a token.
    Unknown,
}

/// Parses the credentials in the header `Authorization`. With `with_cookie`, Diego's cookie takes precedence, even
/// when it is empty.
///
/// # Errors
/// [`InputError::Credentials`] for another scheme, and for a header that is given twice.
pub(super) fn read(headers: &HeaderMap, with_cookie: bool) -> Result<Credentials, InputError> {
    let cookie = if with_cookie { cookie_of(headers) } else { None };
    let is_repeated = headers.get_all(AUTHORIZATION).iter().count() > 1;
    let value = match (cookie, headers.get(AUTHORIZATION)) {
        (Some(cookie), _) => Cow::Owned(cookie),
        (None, None) => return Ok(Credentials::Nothing),
        (None, Some(_)) if is_repeated => return Err(malformed("it must be given once")),
        (None, Some(value)) => Cow::Borrowed(value.as_bytes()),
    };
    let text = std::str::from_utf8(&value).map_err(|_| malformed("it must be visible ASCII"))?;
    let (scheme, rest) = text.split_once(' ').unwrap_or((text, ""));
    if scheme.eq_ignore_ascii_case("Bearer") {
        Ok(rest.split_once('.').map_or(Credentials::Unknown, |(id, secret)| token(id, secret)))
    } else if scheme.eq_ignore_ascii_case("Basic") {
        basic(rest)
    } else {
        Err(malformed("the scheme must be Bearer, with ID.SECRET, or Basic, with a token's id and secret"))
    }
}

fn basic(encoded: &str) -> Result<Credentials, InputError> {
    let refused = || malformed("Basic must be followed by name:password in base64");
    let decoded = BASE64_STANDARD.decode(encoded.trim()).map_err(|_| refused())?;
    let decoded = String::from_utf8(decoded).map_err(|_| refused())?;
    let (name, password) = decoded.split_once(':').ok_or_else(refused)?;
    Ok(token(name, password))
}

fn token(id: &str, secret: &str) -> Credentials {
    id.parse().map_or(Credentials::Unknown, |id| Credentials::Token { id, hash: secret::hash(secret) })
}

fn malformed(reason: &'static str) -> InputError {
    InputError::Credentials { reason }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    const ID: &str = "00112233445566ff";

    fn of(values: &[&[u8]]) -> Result<Credentials, InputError> {
        let mut map = HeaderMap::new();
        for value in values {
            map.append(AUTHORIZATION, HeaderValue::from_bytes(value).unwrap());
        }
        read(&map, false)
    }

    #[test]
    fn a_token_comes_as_bearer_or_as_name_and_password() {
        let token = Credentials::Token { id: ID.parse().unwrap(), hash: secret::hash("s.e:c") };
        let basic = BASE64_STANDARD.encode(format!("{ID}:s.e:c"));
        for value in [
            format!("Bearer {ID}.s.e:c"),
            format!("bEARER {ID}.s.e:c"),
            format!("Basic {basic}"),
            format!("basic {basic}"),
        ] {
            assert_eq!(of(&[value.as_bytes()]).unwrap(), token, "{value}");
        }
        assert_eq!(of(&[]).unwrap(), Credentials::Nothing);
    }

    #[test]
    fn unknown_tokens_differ_from_malformed_ones() {
        let unknown = ["Bearer", "Bearer ", "Bearer x", "Bearer x.y", &format!("Bearer {ID}"), "Basic dTpw"];
        for value in unknown {
            assert_eq!(of(&[value.as_bytes()]).unwrap(), Credentials::Unknown, "{value}");
        }
        let malformed: [&[&[u8]]; 9] = [
            &[b""],
            &[b"Digest x"],
            &[b"Bearerx"],
            &[b"Basic"],
            &[b"Basic !"],
            &[b"Basic dQ=="],
            &[b"Basic /w=="],
            &[b"Bearer \xff"],
            &[b"Bearer x", b"Bearer x"],
        ];
        for values in malformed {
            assert!(matches!(of(values), Err(InputError::Credentials { .. })), "{values:?}");
        }
    }
}
