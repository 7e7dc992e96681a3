//! Verifies ID tokens (OpenID Connect Core 3.1.3.7): signed JWTs (RFC 7519), with keys from a JWK set (RFC 7517).
//!
//! The header of a token chooses among three asymmetric algorithms, and never supplies a key (RFC 8725).

use std::sync::Arc;

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use ring::signature::{
    ECDSA_P256_SHA256_FIXED, ED25519, RSA_PKCS1_2048_8192_SHA256, RsaPublicKeyComponents, UnparsedPublicKey,
};
use serde_json::Value;

use super::{
    issuers::{Claims, Issuer},
    policy::NAME_BYTES_MAX,
};
use crate::{machine::sha256, time::Timestamp};

/// How far the clock of an issuer may be ahead.
const LEEWAY_SECS: u64 = 60;
/// An error repeats so many characters of a value.
const SHOWN_CHARS: usize = 300;
const SHOWN_CLAIMS: usize = 60;
/// Claims with longer names are ignored, because each field of an object repeats its name.
const CLAIM_NAME_BYTES_MAX: usize = 256;
/// The values of `typ` in the header (RFC 9068, RFC 8417) or the claims (Keycloak), and of `token_use` (Cognito), with
/// which providers mark their other tokens.
const OTHER_TYPES: [&str; 8] =
    ["at+jwt", "logout+jwt", "secevent+jwt", "bearer", "refresh", "offline", "logout", "access"];
/// Names have only visible ASCII, so that no letter of another script looks like one of theirs.
const ESCAPED_IN_EMAIL: &AsciiSet = &CONTROLS.add(b' ').add(b'%').add(b'#');
/// No subject looks like an email address.
const ESCAPED_IN_SUBJECT: &AsciiSet = &ESCAPED_IN_EMAIL.add(b'@');

/// The check that an ID token fails. Strings are values of the token, as JSON.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IdTokenError {
    #[error("the ID token is not a signed JWT: three parts in base64url, separated by dots")]
    Malformed,
    #[error("the algorithm {0} is none of RS256, ES256 and EdDSA")]
    Algorithm(String),
    #[error("the issuer {0} is not configured")]
    Issuer(String),
    #[error("the audience {0} is not the configured one")]
    Audience(String),
    #[error("the token was issued to the client {0}, and has this cluster only as a further audience")]
    OtherClient(String),
    #[error("the token is no ID token, but one of the type {0}")]
    Type(String),
    #[error("the user has no claim {0} with a string, which name_claim asks for; an email must be verified")]
    Nameless(String),
    #[error("the signature matches no key of the issuer; a new key may need a minute")]
    Signature,
    #[error("the ID token has no valid claim {0}")]
    Claim(&'static str),
    #[error("the ID token expired {0} s ago: get a new one")]
    Expired(u64),
    #[error("the ID token is not valid for another {0} s: check the clocks")]
    Early(u64),
}

/// A JWT, of which nothing can be trusted before [`Self::verify`].
pub struct IdToken<'a> {
    header: Value,
    payload: Value,
    signed: &'a str,
    signature: Vec<u8>,
}

impl<'a> IdToken<'a> {
    /// Decodes a JWT without verifying it. Rejects unsupported algorithms, and tokens that are marked as another type
    /// than an ID token.
    pub fn parse(text: &'a str) -> Result<Self, IdTokenError> {
        let decode_object =
            |part: &str| serde_json::from_slice::<Value>(&decode(part)?).ok().filter(Value::is_object);
        let token = text.trim().rsplit_once('.').and_then(|(signed, signature)| {
            let (header, payload) = signed.split_once('.')?;
            Some(Self {
                header: decode_object(header)?,
                payload: decode_object(payload)?,
                signed,
                signature: decode(signature)?,
            })
        });
        // `crit` lists extensions that a reader must understand.
        let token = token.filter(|token| token.header["crit"].is_null()).ok_or(IdTokenError::Malformed)?;
        if !matches!(token.header["alg"].as_str(), Some("RS256" | "ES256" | "EdDSA")) {
            return Err(IdTokenError::Algorithm(shown(&token.header["alg"])));
        }

        let is_other_token_type = |kind: &&Value| {
            let kind = kind.as_str().unwrap_or_default().to_ascii_lowercase();
            OTHER_TYPES.contains(&kind.trim_start_matches("application/"))
        };
        let kinds = [&token.header["typ"], &token.payload["typ"], &token.payload["token_use"]];
        if let Some(kind) = kinds.into_iter().find(is_other_token_type) {
            return Err(IdTokenError::Type(shown(kind)));
        }
        // Security event tokens (RFC 8417), such as logout tokens, have this claim.
        let events = &token.payload["events"];
        if events.is_object() {
            return Err(IdTokenError::Type(shown(events)));
        }
        Ok(token)
    }

    /// Finds the configured issuer whose URL is the token's `iss`, and whose audience is in its `aud`. If the token has
    /// several audiences, the client that it was issued to must be that audience too.
    pub fn issuer<'i>(&self, issuers: &'i [Issuer]) -> Result<&'i Issuer, IdTokenError> {
        let url = &self.payload["iss"];
        let audience = &self.payload["aud"];
        let audiences = audience.as_array().map_or(std::slice::from_ref(audience), Vec::as_slice);
        let mut with_url = issuers.iter().filter(|issuer| *url == issuer.url).peekable();
        if with_url.peek().is_none() {
            return Err(IdTokenError::Issuer(shown(url)));
        }
        let mut with_audience =
            with_url.filter(|issuer| audiences.iter().any(|aud| *aud == issuer.audience)).peekable();
        if with_audience.peek().is_none() {
            return Err(IdTokenError::Audience(shown(audience)));
        }

        // The client is checked only if there are several audiences. With a single one, Google puts the service
        // account that has asked for the token into that claim.
        let mut clients = ["azp", "client_id", "cid"].into_iter().map(|name| &self.payload[name]);
        let client = clients.find(|client| !client.is_null()).unwrap_or(&Value::Null);
        let accepts_any_client = audiences.len() == 1 || client.is_null();
        let issuer = with_audience.find(|issuer| accepts_any_client || *client == issuer.audience);
        issuer.ok_or_else(|| IdTokenError::OtherClient(shown(client)))
    }

    /// Checks the signature with the keys of [`Self::issuer`], the times, and the nonce of a browser's sign-in.
    pub fn verify(
        &self,
        keys: &[Value],
        nonce: Option<&str>,
        now: Timestamp,
    ) -> Result<Claims, IdTokenError> {
        keys.iter().find_map(|key| self.check_signature(key)).ok_or(IdTokenError::Signature)?;

        let claim_secs = |name: &'static str| {
            self.payload[name].as_f64().map(|secs| secs as u64).ok_or(IdTokenError::Claim(name))
        };
        if let Some(expired_secs_ago) = now.as_secs().checked_sub(claim_secs("exp")?) {
            return Err(IdTokenError::Expired(expired_secs_ago));
        }
        // "Not before" and "issued at" are optional, but must not be in the future.
        for name in ["nbf", "iat"].into_iter().filter(|name| !self.payload[*name].is_null()) {
            let secs_until_valid = claim_secs(name)?.saturating_sub(now.as_secs());
            if secs_until_valid > LEEWAY_SECS {
                return Err(IdTokenError::Early(secs_until_valid));
            }
        }
        if nonce.is_some() && self.payload["nonce"].as_str() != nonce {
            return Err(IdTokenError::Claim("nonce"));
        }
        Ok(self.claims())
    }

    /// Adds those claims of a UserInfo response that the issuer reads, and the token lacks. Returns all claims.
    pub fn complete(&mut self, user_info: &Value, issuer: &Issuer) -> Result<Claims, IdTokenError> {
        if user_info["sub"] != self.payload["sub"] {
            return Err(IdTokenError::Claim("sub, which must equal that of UserInfo"));
        }
        // Take `email` and `email_verified` only together, so that the flag never vouches for another address.
        let has_email = !self.payload["email"].is_null();
        let takes_email = if has_email {
            self.payload["email"] == user_info["email"] && self.payload["email_verified"].is_null()
        } else {
            issuer.reads("email")
        };
        if takes_email {
            for name in ["email", "email_verified"] {
                self.payload[name] = user_info[name].clone();
            }
        }
        for (name, value) in user_info.as_object().into_iter().flatten() {
            if self.payload[name].is_null() && issuer.reads(name) && name != "email_verified" {
                self.payload[name] = value.clone();
            }
        }
        Ok(self.claims())
    }

    fn claims(&self) -> Claims {
        let mut claims = Claims::new();
        for (name, value) in self.payload.as_object().into_iter().flatten() {
            // An unverified address gets another claim name, because many providers let their users enter any address.
            let is_unverified = name == "email" && self.verified_email().is_none();
            flatten(if is_unverified { "unverified_email" } else { name.as_str() }, value, &mut claims);
        }
        claims
    }

    /// The name of the caller. By default it is `ISSUER:EMAIL` or `ISSUER:SUBJECT`, neither of which a user can take
    /// from another one. A name that is too long is cut, and ends with a hash.
    pub fn caller(&self, issuer: &Issuer) -> Result<Arc<str>, IdTokenError> {
        let subject = self.payload["sub"].as_str().filter(|subject| !subject.is_empty());
        let subject = utf8_percent_encode(subject.ok_or(IdTokenError::Claim("sub"))?, ESCAPED_IN_SUBJECT);
        let nameless = |claim: &str| IdTokenError::Nameless(claim.to_owned());
        let claimed_name = match issuer.name_claim.as_deref() {
            None => self.verified_email(),
            Some("sub") => None,
            Some("email") => Some(self.verified_email().ok_or_else(|| nameless("email"))?),
            Some(claim) => {
                let value = self.payload[claim].as_str().filter(|name| !name.is_empty());
                Some(value.ok_or_else(|| nameless(claim))?)
            }
        };
        let user = claimed_name.map_or(subject, |name| utf8_percent_encode(name, ESCAPED_IN_EMAIL));
        let name = format!("{}:{user}", issuer.name);
        if name.len() <= NAME_BYTES_MAX {
            return Ok(name.into());
        }

        let hash = BASE64_URL_SAFE_NO_PAD.encode(&sha256::of(name.as_str())[..15]);
        let prefix_bytes = NAME_BYTES_MAX - hash.len() - 1;
        Ok(format!("{}#{hash}", &name[..prefix_bytes]).into())
    }

    /// Lists the first claims as `name=value` for an error message, with long names and values cut.
    pub fn describe(&self) -> String {
        let claims =
            self.payload.as_object().into_iter().flatten().take(SHOWN_CLAIMS).map(|(name, value)| {
                let note =
                    if name == "email" && self.verified_email().is_none() { " (unverified)" } else { "" };
                let short_name = &name[..name.floor_char_boundary(SHOWN_CHARS)];
                format!("{}={}{note}", short_name.escape_debug(), shown(value))
            });
        claims.collect::<Vec<_>>().join(", ")
    }

    fn verified_email(&self) -> Option<&str> {
        let verified = &self.payload["email_verified"];
        let is_verified = verified.as_bool() == Some(true) || verified.as_str() == Some("true");
        self.payload["email"].as_str().filter(|email| is_verified && email.contains('@'))
    }

    /// Returns `Some` if this JWK verifies the signature.
    fn check_signature(&self, key: &Value) -> Option<()> {
        let agrees_with_header =
            |name: &str| key[name].is_null() || self.header[name].is_null() || key[name] == self.header[name];
        let is_for_signatures = key["use"].as_str().is_none_or(|usage| usage == "sig");
        if !agrees_with_header("kid") || !agrees_with_header("alg") || !is_for_signatures {
            return None;
        }

        let bytes = |name: &str| decode(key[name].as_str()?);
        // Some providers write numbers with a sign byte, or without their leading zeros.
        let number =
            |name: &str| Some(bytes(name)?.into_iter().skip_while(|byte| *byte == 0).collect::<Vec<u8>>());
        // A coordinate of P-256 is padded to 32 bytes.
        let coordinate = |name: &str| {
            let digits = number(name)?;
            Some([vec![0; 32_usize.checked_sub(digits.len())?], digits].concat())
        };

        let message = self.signed.as_bytes();
        let signature = self.signature.as_slice();
        let verified = match (self.header["alg"].as_str()?, key["kty"].as_str()?, key["crv"].as_str()) {
            ("RS256", "RSA", _) => {
                let key = RsaPublicKeyComponents { n: number("n")?, e: number("e")? };
                key.verify(&RSA_PKCS1_2048_8192_SHA256, message, signature)
            }
            ("ES256", "EC", Some("P-256")) => {
                // 4 marks an uncompressed point.
                let point = [vec![4], coordinate("x")?, coordinate("y")?].concat();
                UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, point).verify(message, signature)
            }
            ("EdDSA", "OKP", Some("Ed25519")) => {
                UnparsedPublicKey::new(&ED25519, bytes("x")?).verify(message, signature)
            }
            _ => return None,
        };
        verified.ok()
    }
}

/// Adds the scalars of a JSON value to `claims`. The fields of an object get names such as `realm_access.roles`.
fn flatten(name: &str, value: &Value, claims: &mut Claims) {
    match value {
        _ if name.len() > CLAIM_NAME_BYTES_MAX => {}
        Value::Null => {}
        // A grant must not combine the fields of different objects in a list.
        Value::Array(items) => {
            for item in items.iter().filter(|item| !item.is_object()) {
                flatten(name, item, claims);
            }
        }
        Value::Object(fields) => {
            for (field, value) in fields {
                flatten(&format!("{name}.{field}"), value, claims);
            }
        }
        Value::Bool(_) | Value::Number(_) | Value::String(_) => {
            let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            claims.entry(name.to_owned()).or_default().insert(text);
        }
    }
}

fn decode(text: &str) -> Option<Vec<u8>> {
    BASE64_URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).ok()
}

fn shown(value: &Value) -> String {
    let text = value.to_string();
    let Some((end, _)) = text.char_indices().nth(SHOWN_CHARS) else { return text };
    format!("{}…", &text[..end])
}
