//! An issuer of ID tokens without a network. It signs with Ed25519, whose signatures need no randomness.

use std::sync::{
    Mutex,
    atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering::Relaxed},
};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use capstan_api::ports::{ProviderCalls, ProviderResponse};
use futures::future::{BoxFuture, ready};
use ring::signature::{Ed25519KeyPair, KeyPair};
use serde_json::{Value, json};

pub const URL: &str = "https://id.test";
/// An `exp` that no test reaches.
pub const FAR_FUTURE: u64 = 100_000_000_000;

/// An identity provider whose token endpoint returns the authorization code as the ID token.
#[derive(Default)]
pub struct FakeProvider {
    /// The one key that it publishes.
    pub key: AtomicU8,
    pub is_down: AtomicBool,
    pub calls: AtomicU64,
    /// The header `Authorization` that its token endpoint demands.
    pub login: Mutex<Option<String>>,
    pub user_info: Mutex<Value>,
}

impl ProviderCalls for FakeProvider {
    /// Counts the call, and responds as the discovery, keys, token or user info endpoint. Any other call, and every
    /// call while the provider is down, gets "connection refused".
    fn call(
        &self,
        url: &str,
        _: &str,
        authorization: Option<String>,
        form: Option<String>,
    ) -> BoxFuture<'static, ProviderResponse> {
        self.calls.fetch_add(1, Relaxed);
        let form = form.unwrap_or_default();
        let path = if self.is_down.load(Relaxed) { None } else { url.strip_prefix(URL) };
        let body = match path {
            Some("/.well-known/openid-configuration") => json!({
                "issuer": URL, "jwks_uri": format!("{URL}/keys"),
                "authorization_endpoint": format!("{URL}/auth"), "token_endpoint": format!("{URL}/token"),
                "userinfo_endpoint": format!("{URL}/user"),
            }),
            Some("/keys") => json!({ "keys": [public_key(self.key.load(Relaxed))] }),
            Some("/token") if authorization != *self.login.lock().expect("no holder panics") => {
                json!({ "error": "invalid_client" })
            }
            Some("/token") => {
                let id_token = form.split('&').find_map(|field| field.strip_prefix("code="));
                json!({ "id_token": id_token, "access_token": "opaque" })
            }
            Some("/user") if authorization.as_deref() == Some("Bearer opaque") => {
                self.user_info.lock().expect("no holder panics").clone()
            }
            _ => return Box::pin(ready(Err(std::io::Error::other("connection refused")))),
        };
        Box::pin(ready(Ok((200, body.to_string().into_bytes()))))
    }
}

fn pair(key: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[key; 32]).expect("any 32 bytes are a seed")
}

/// The public key with this number, as a JWK.
pub fn public_key(key: u8) -> Value {
    json!({ "kty": "OKP", "crv": "Ed25519", "x": BASE64_URL_SAFE_NO_PAD.encode(pair(key).public_key()) })
}

/// A valid ID token of `ann` for the audience `capstan`, unless `claims` has other values.
pub fn id_token(key: u8, claims: &Value) -> String {
    let mut all = json!({ "iss": URL, "aud": "capstan", "sub": "ann", "exp": FAR_FUTURE });
    for (name, value) in claims.as_object().into_iter().flatten() {
        all[name] = value.clone();
    }
    sign(key, br#"{"alg":"EdDSA"}"#, all.to_string().as_bytes())
}

pub fn sign(key: u8, header: &[u8], payload: &[u8]) -> String {
    let signed = [header, payload].map(|part| BASE64_URL_SAFE_NO_PAD.encode(part)).join(".");
    format!("{signed}.{}", BASE64_URL_SAFE_NO_PAD.encode(pair(key).sign(signed.as_bytes())))
}
