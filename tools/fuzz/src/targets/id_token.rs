//! Reads and verifies an ID token. The input has its header, its claims and a key, one on each line.

use capstan_model::{
    auth::{id_token::IdToken, issuers::Issuer, policy::NAME_BYTES_MAX},
    time::Timestamp,
};
use capstan_testing::provider;

use crate::{Seed, Target, Verdict};

pub(crate) const TARGET: Target = Target { name: "id_token", run, seeds };

const SEED: &str = r#"{"alg":"EdDSA"}
{"iss":"i","aud":["a"],"sub":"s","exp":9,"nbf":0,"email":"a@b","email_verified":true,"realm":{"roles":["r"]}}
{"kty":"EC","crv":"P-256","x":"AQAB","y":"AQAB","n":"AQAB","e":"AQAB","use":"sig","alg":"ES256"}"#;

fn run(input: &[u8]) -> Verdict {
    let _ = IdToken::parse(&String::from_utf8_lossy(input));
    verify(input).map_or(Verdict::Refused, |()| Verdict::Understood)
}

/// Signs a token whose header and claims are the first two lines of the input, and verifies it with the key on the
/// third line and the signing key. Checks that another key fails, and that the name of the caller is well-formed.
/// Returns `None` if the input or the token is refused.
fn verify(input: &[u8]) -> Option<()> {
    let mut lines = input.split(|byte| *byte == b'\n');
    let signing_key = 0;
    let other_key = 1;
    let text = provider::sign(signing_key, lines.next()?, lines.next()?);
    let keys = [serde_json::from_slice(lines.next()?).ok()?, provider::public_key(signing_key)];
    let token = IdToken::parse(&text).ok()?;
    assert!(!token.describe().contains('\n'), "claims stay on one line");
    assert!(
        token.verify(&[provider::public_key(other_key)], None, Timestamp::ZERO).is_err(),
        "another key fails"
    );
    token.verify(&keys, None, Timestamp::ZERO).ok()?;

    let issuers = [Issuer { name: "n".into(), url: "i".into(), audience: "a".into(), ..Issuer::default() }];
    let caller = token.caller(token.issuer(&issuers).ok()?).ok()?;
    let is_visible = caller.bytes().all(|byte| byte.is_ascii_graphic());
    assert!(is_visible && caller.starts_with("n:") && caller.len() <= NAME_BYTES_MAX, "{caller:?}");
    Some(())
}

fn seeds() -> Vec<Seed> {
    vec![Seed::new("valid", SEED)]
}
