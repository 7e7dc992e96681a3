//! Decides which certificate authority to trust. No API call in this module sends a token.

use capstan_client::{Ca, CallError, Client};
use capstan_model::cluster::members::KeyHash;

use super::client;
use crate::{
    confirm::{self, Consent},
    console::Console,
    failure::{Exit, Failure},
    options::CallOptions,
    text::quoted,
};

/// A CA that has signed nothing. A client with it does not need the CAs of this machine, which may have none.
pub(super) fn empty_ca() -> Ca {
    Ca::Hash(KeyHash([0; 32]).to_string())
}

/// Chooses the CA to trust if the user has named none, and asks the user to confirm an unknown one. Returns `None` for
/// plain HTTP, or if the CAs of this machine verify the nodes. `known` is the CA of an earlier login.
pub(super) async fn choose_ca(
    urls: &[String],
    known: Option<Ca>,
    options: &CallOptions,
    console: &mut Console,
) -> Result<Option<Ca>, Failure> {
    let https_urls: Vec<_> = urls.iter().filter(|url| url.starts_with("https://")).cloned().collect();
    if https_urls.is_empty() {
        return Ok(None);
    }
    let verifies = async |ca: Option<Ca>| match client(&https_urls, ca, options) {
        Ok(client) => handshake(&client).await.is_ok(),
        // This machine may have no CAs at all.
        Err(_) => false,
    };
    let fingerprint = client(&https_urls, Some(empty_ca()), options)?.presented_ca().await?;
    let presented = Some(Ca::Hash(fingerprint.clone()));
    if known == presented {
        return Ok(known);
    }
    if matches!(known, Some(Ca::Pem(_))) && verifies(known.clone()).await {
        return Ok(known);
    }
    // A public certificate in place of the known CA may be that of a proxy that inspects TLS.
    if known.is_none() && verifies(None).await {
        return Ok(None);
    }
    // Report a wrong host name or an expired certificate before asking the user to trust the CA.
    handshake(&client(&https_urls, presented.clone(), options)?).await?;

    let url = https_urls.join(",");
    let changed = if known.is_some() { ", and not the one of your last login" } else { "" };
    let unknown = format!("the CA of {url} is unknown{changed}; its fingerprint is\n  {fingerprint}");
    let next = format!(
        "get the fingerprint from capstan cluster ca on a node, then: capstan login {} --ca-fingerprint \
         FINGERPRINT",
        quoted(&url)
    );
    let can_ask = console.terminal.input && console.terminal.err;
    if !can_ask {
        return Err(Failure::new(Exit::Usage, unknown, next));
    }
    console.note(&unknown)?;
    let question = "Is this the fingerprint that capstan cluster ca prints on a node?";
    confirm::ask(question, Consent { yes: false }, console).map_err(|failure| failure.suggesting(next))?;
    Ok(presented)
}

/// Checks that a TLS handshake with the cluster succeeds. If it fails because the cluster's CA differs from the
/// fingerprint that the user gave, the error shows both fingerprints.
pub(super) async fn check(client: &Client, ca: Option<&Ca>) -> Result<(), Failure> {
    let Err(error) = handshake(client).await else { return Ok(()) };
    if let Some(Ca::Hash(expected)) = ca
        && let Ok(found) = client.presented_ca().await
        && !found.eq_ignore_ascii_case(expected)
    {
        return Err(Failure::new(
            Exit::Refused,
            format!("the CA of the cluster has the fingerprint\n  {found}, not\n  {expected}"),
            "check the address, and get the fingerprint from capstan cluster ca on a node",
        ));
    }
    Err(error.into())
}

/// Succeeds if a node responds, with whatever status: a proxy may keep `/health` to itself.
async fn handshake(client: &Client) -> Result<(), CallError> {
    client.health().await.or_else(|error| if error.status().is_some() { Ok(()) } else { Err(error) })
}

/// The fingerprint of the current CA in the response of `/cluster/v1/ca.pem`.
pub(super) fn fingerprint_in(certificates: &str) -> Option<&str> {
    certificates.lines().next()?.strip_prefix("# ").filter(|comment| comment.starts_with("sha256:"))
}
