//! Sign-in with OpenID Connect. Types that hold a secret have no `Debug`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The body of `/cluster/v1/auth/issuers`: all issuers, by name.
pub type Issuers = BTreeMap<String, IssuerConfig>;

/// An OpenID provider or a CI service whose ID tokens the cluster accepts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct IssuerConfig {
    /// Its URL, exactly as in the claim `iss`.
    pub issuer: String,
    /// The claim `aud`, and the client id.
    pub audience: String,
    /// The CAs that sign its HTTPS, in PEM; empty for those that the servers' machines trust.
    pub ca: String,
    /// The lifetime of tokens, such as `30m`; by default `8h`.
    pub expires: Option<String>,
    /// Whether people sign in there with a browser; by default true.
    pub browser: Option<bool>,
    /// The scopes of such a sign-in; by default `openid` and `email`.
    pub scopes: Option<Vec<String>>,
    /// A caller gets the roles of all grants that match.
    pub grants: Vec<IssuerGrant>,
    /// The name of the cluster's secret with the client secret, for a provider that demands one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_secret: Option<String>,
    /// The claim that names callers; by default a verified `email`, or else `sub`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name_claim: Option<String>,
}

/// Roles for the callers with certain claims.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct IssuerGrant {
    /// Each claim must have this value, or be a list that includes it.
    pub claims: BTreeMap<String, String>,
    /// The roles of such a caller.
    pub roles: Vec<String>,
}

/// The body of `POST /cluster/v1/auth/sso`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct SsoStart {
    /// The name of the issuer.
    pub issuer: String,
    /// Where the provider sends the browser afterwards. It must be registered there.
    pub redirect_uri: String,
}

/// A sign-in in progress. Only the client keeps it, so any server can finish it.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct SsoFlow {
    /// As sent.
    pub start: SsoStart,
    /// The provider's page, for the browser.
    pub url: String,
    /// The parameter `state` that the callback will have.
    pub state: String,
    /// The secret of PKCE.
    pub verifier: String,
}

/// The body of `POST /cluster/v1/auth/exchange`: `id_token`, or `flow` and `callback`.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct TokenExchange {
    /// A JWT of an issuer.
    pub id_token: Option<String>,
    /// The response to `POST /cluster/v1/auth/sso`.
    pub flow: Option<SsoFlow>,
    /// The query with which the browser returned, without the `?`.
    pub callback: Option<String>,
}
