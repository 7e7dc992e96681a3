//! Issuers: the OpenID providers and CI services whose ID tokens the cluster accepts, and the roles that they grant.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use serde::{Deserialize, Serialize};

use super::{
    Auth, AuthEvent, AuthPolicy,
    policy::{checked_roles, invalid},
};
use crate::{
    machine::{
        encoding::added,
        rejection::Rejection,
        reply::{CommandOutput, Decision},
        sha256,
    },
    secrets::SecretName,
};

pub const ISSUERS_MAX: usize = 16;
pub const ISSUER_NAME_BYTES_MAX: usize = 32;
/// Nothing tells the cluster that a user has left the company, so tokens must end soon.
pub const ISSUED_LIFETIME_MAX: Duration = Duration::from_secs(7 * 24 * 3_600);

/// The values of each claim, as strings. A list has several.
pub type Claims = BTreeMap<String, BTreeSet<String>>;

/// An OpenID provider or CI service whose ID tokens the cluster accepts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Issuer {
    /// The names of its callers begin with it.
    pub name: Arc<str>,
    /// The claim `iss`.
    pub url: String,
    /// The claim `aud`, and the client id.
    pub audience: String,
    /// In PEM; empty for the CAs of each server's machine.
    pub ca: String,
    pub lifetime_secs: u64,
    /// Whether people sign in there with a browser.
    pub browser: bool,
    pub scopes: Vec<String>,
    pub grants: Vec<Grant>,
    /// The secret of the cluster with the client secret. Since version 6.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub client_secret: Option<SecretName>,
    /// The claim that names callers; `None` for a verified email address, or else the subject. Since version 6.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub name_claim: Option<String>,
}

/// A role mapping of an OpenID issuer: an ID token with all these claims gets these roles.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    pub claims: BTreeMap<String, String>,
    pub roles: Vec<Arc<str>>,
}

impl Grant {
    pub(super) fn matches(&self, claims: &Claims) -> bool {
        self.claims.iter().all(|(name, value)| claims.get(name).is_some_and(|values| values.contains(value)))
    }

    /// Rejects a grant with invalid roles, one that would match every user of the issuer, and one with an empty or
    /// wildcard claim. `what` names the grant in the error.
    fn check(&self, auth: &Auth, what: &str) -> Result<(), Rejection> {
        let roles = checked_roles(&format!("{what}.roles"), &self.roles)?;
        if let Some(role) = roles.iter().find(|role| names_missing_project(auth, role)) {
            let reason = format!("the project of the role {role} does not exist: see capstan project ls");
            return Err(invalid(what, &reason));
        }
        let matches_every_user =
            self.claims.keys().all(|name| matches!(name.as_str(), "iss" | "aud" | "azp" | "email_verified"));
        if matches_every_user {
            let reason =
                "it needs a claim such as groups or repository_id, or it admits all users of the issuer";
            return Err(invalid(what, reason));
        }
        match self.claims.iter().find(|(_, value)| value.is_empty() || value.contains('*')) {
            Some((name, _)) => {
                Err(invalid(what, &format!("the claim {name} needs an exact value, without *")))
            }
            None => Ok(()),
        }
    }
}

/// Whether a role names a project that does not exist. It would be an ordinary role then, which may read all requests.
pub(super) fn names_missing_project(auth: &Auth, role: &str) -> bool {
    role.rsplit_once('@').is_some_and(|(_, project)| auth.policy().projects.get(project).is_none())
}

impl Issuer {
    /// A hash of the fields that decide which ID tokens are valid.
    pub fn trust(&self) -> [u8; 32] {
        sha256::of(format!("{}\n{}\n{}", self.url, self.audience, self.ca))
    }

    /// Whether a grant or `name_claim` reads this claim, or one of its fields.
    pub(super) fn reads(&self, claim: &str) -> bool {
        self.claims_read()
            .any(|name| name.strip_prefix(claim).is_some_and(|rest| rest.is_empty() || rest.starts_with('.')))
    }

    pub fn claims_read(&self) -> impl Iterator<Item = &String> {
        self.grants.iter().flat_map(|grant| grant.claims.keys()).chain(&self.name_claim)
    }

    /// Validates the fields of the issuer and its grants. The error names the first invalid field.
    fn check(&self, auth: &Auth) -> Result<(), Rejection> {
        let Self {
            name,
            url,
            audience,
            ca,
            lifetime_secs,
            browser: _,
            scopes,
            grants,
            client_secret: _,
            name_claim,
        } = self;
        let require = |holds: bool, field: &str, reason: &str| {
            if holds { Ok(()) } else { Err(invalid(&format!("{name}{field}"), reason)) }
        };

        let is_name = (1..=ISSUER_NAME_BYTES_MAX).contains(&name.len())
            && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
        require(
            is_name,
            "",
            &format!("the name of an issuer has 1 to {ISSUER_NAME_BYTES_MAX} of a-z 0-9 -"),
        )?;

        let is_issuer_url = is_secure_url(url) && !url.contains('?') && !url.contains("/.well-known/");
        require(
            is_issuer_url,
            ".issuer",
            "it must be the https:// URL that ID tokens have in their claim iss",
        )?;
        require(is_word(audience), ".audience", "it must be the client id, without whitespace")?;

        let is_pem = ca.contains("-----BEGIN CERTIFICATE-----") && !ca.contains("PRIVATE KEY");
        require(ca.is_empty() || is_pem, ".ca", "it must have certificates in PEM, and no private key")?;

        let secs_max = ISSUED_LIFETIME_MAX.as_secs();
        let range = format!("it must be between a second and {} days", secs_max / (24 * 3_600));
        require((1..=secs_max).contains(lifetime_secs), ".expires", &range)?;

        let are_scopes =
            scopes.iter().all(|scope| is_word(scope)) && scopes.iter().any(|scope| scope == "openid");
        require(are_scopes, ".scopes", "it must be a list of words that includes openid")?;
        require(
            name_claim.as_deref().is_none_or(is_word),
            ".name_claim",
            "it must be a claim such as preferred_username",
        )?;

        require(!grants.is_empty(), ".grants", "there must be at least one")?;
        for (index, grant) in grants.iter().enumerate() {
            grant.check(auth, &format!("{name}.grants[{index}]"))?;
        }
        Ok(())
    }
}

fn is_word(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic())
}

/// Whether a URL uses HTTPS, or HTTP on loopback.
pub fn is_secure_url(url: &str) -> bool {
    let Some((scheme, rest)) = url.split_once("://") else { return false };
    let authority = rest.split('/').next().unwrap_or_default();
    let with_port = authority.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok());
    let host = with_port.map_or(authority, |(host, _)| host).trim_matches(['[', ']']);
    let is_loopback = host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
    let is_well_formed = is_word(url) && !url.contains('#') && !host.is_empty() && !host.contains('@');
    let is_local_http = scheme == "http" && is_loopback;
    is_well_formed && (scheme == "https" || is_local_http)
}

/// Replaces all issuers, and revokes the tokens of those that change.
pub(super) fn set(auth: &Auth, issuers: &[Issuer]) -> Decision<AuthEvent> {
    if issuers.len() > ISSUERS_MAX {
        return Err(Rejection::too_many("issuers", ISSUERS_MAX));
    }
    for (index, issuer) in issuers.iter().enumerate() {
        issuer.check(auth)?;
        let is_duplicate = |other: &&Issuer| {
            let accepts_same_tokens = other.url == issuer.url && other.audience == issuer.audience;
            other.name == issuer.name || accepts_same_tokens
        };
        if let Some(other) = issuers[..index].iter().find(is_duplicate) {
            let reason = format!("{} has the same issuer and audience: merge their grants", other.name);
            return Err(invalid(&issuer.name, &reason));
        }
    }

    let changed = auth.policy().issuers.iter().filter(|old| !issuers.contains(old));
    let revoked = changed.flat_map(|old| auth.issued_by(&old.name)).map(|token| token.id);
    let mut events = auth.removal_events(&revoked.collect());
    sometimes!("a changed issuer revokes its tokens", !events.is_empty());
    if auth.policy().issuers != issuers {
        events.push(AuthEvent::PolicyChanged(AuthPolicy {
            issuers: issuers.to_vec(),
            ..auth.policy().clone()
        }));
    }
    Ok((CommandOutput::Done, events))
}
