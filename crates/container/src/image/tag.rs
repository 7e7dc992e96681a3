//! Reads the digest of a tag with `HEAD` (OCI distribution specification, and Docker's token authentication).
//!
//! Docker Hub counts each `GET` of a manifest as a pull, and skopeo knows no other way. So skopeo gets only what
//! is unusual, such as mirrors and client certificates, and explains refusals.

use std::{
    fs,
    io::{self, ErrorKind, Write},
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use capstan_types::Image;
use serde_json::Value;
use ureq::{Agent, Body, RequestBuilder, http::Response, tls::TlsConfig, typestate::WithoutBody};

use super::{ImageError, skopeo};
use crate::{http_client, request::Store};

/// How long a registry may take. An HTTP request of a user may be waiting for it.
const TIME_MAX: Duration = Duration::from_secs(15);
/// The same for `HEAD`, if a present image can start instead.
const TIME_WITH_FALLBACK_MAX: Duration = Duration::from_secs(5);
const MANIFESTS: &str = "application/vnd.oci.image.index.v1+json, application/vnd.oci.image.manifest.v1+json, \
                         application/vnd.docker.distribution.manifest.list.v2+json, \
                         application/vnd.docker.distribution.manifest.v2+json";
const HUB: &str = "docker.io";
const HUB_API: &str = "registry-1.docker.io";

/// Returns the digest of a tag. It tries a `HEAD` request, and leaves unusual cases and refusals to skopeo. With
/// `has_fallback` the caller has a cached image, so it gives up sooner.
///
/// This starts threads, so the process can enter no user namespace afterwards.
pub(super) fn resolve(store: &Store, image: &Image, has_fallback: bool) -> Result<String, ImageError> {
    let begun = Instant::now();
    let limit = if has_fallback { TIME_WITH_FALLBACK_MAX } else { TIME_MAX };
    let lookup = TagLookup { store, image, logins: skopeo::logins(store)?, deadline: begun + limit };
    if !may_be_mirrored_or_blocked(image) {
        match lookup.head() {
            Ok(response) => match (response.status().as_u16(), digest_of(&response)) {
                (200, Some(digest)) => return Ok(digest),
                (429, _) if has_fallback => return Err(ImageError::RateLimited),
                (502..=504, _) => {
                    return Err(ImageError::Temporary(format!(
                        "the registry responds with {}",
                        response.status()
                    )));
                }
                _ => {}
            },
            Err(error) if is_timeout(&error) => return Err(ImageError::Stalled(limit)),
            Err(_) => {}
        }
    }
    let time_spent = Duration::from_secs(begun.elapsed().as_secs());
    skopeo::resolve(store, image, TIME_MAX.saturating_sub(time_spent))
}

/// Whether containers-registries.conf(5) may send the pull to a mirror, or block it.
pub(super) fn may_be_mirrored_or_blocked(image: &Image) -> bool {
    let mut texts = read_files_with_extension("/etc/containers/registries.conf.d".into(), "conf");
    texts.extend(fs::read_to_string("/etc/containers/registries.conf"));
    let configs = Vec::from_iter(texts.iter().filter_map(|text| toml::from_str::<Value>(text).ok()));
    configs.iter().filter_map(|config| config["registry"].as_array()).flatten().any(|registry| {
        let prefix = registry["prefix"].as_str().filter(|prefix| !prefix.is_empty());
        let prefix = prefix.or(registry["location"].as_str());
        prefix.is_some_and(|prefix| full_name(image).contains(prefix.trim_start_matches('*')))
    })
}

struct TagLookup<'a> {
    store: &'a Store,
    image: &'a Image,
    /// See containers-auth.json(5).
    logins: Value,
    deadline: Instant,
}

impl TagLookup<'_> {
    /// Sends `HEAD` for the manifest of the tag. If the registry demands authentication, repeats it with the login or
    /// with a bearer token. An insecure registry may use plain HTTP.
    fn head(&self) -> Result<Response<Body>, ureq::Error> {
        let name = full_name(self.image);
        let (registry, repository) = name.split_once('/').unwrap_or_default();
        let is_insecure = skopeo::is_insecure(self.store, self.image);
        let agent = agent(registry, is_insecure);
        let host = if registry == HUB { HUB_API } else { registry };
        let tag = self.image.tag.as_deref().unwrap_or("latest");
        let head = |scheme: &str, authorization| {
            let url = format!("{scheme}://{host}/v2/{repository}/manifests/{tag}");
            self.call(agent.head(url).header("Accept", MANIFESTS), authorization)
        };
        let (scheme, response) = match head("https", None) {
            Err(error) if is_insecure && !is_timeout(&error) => ("http", head("http", None)?),
            response => ("https", response?),
        };

        let Some(challenge) = header(&response, "www-authenticate") else { return Ok(response) };
        let login = self.login(registry, &name).map(|login| format!("Basic {login}"));
        if !challenge.to_ascii_lowercase().starts_with("bearer ") {
            return head(scheme, login);
        }

        // Exchange the login for a token at the URL that the challenge names.
        let parameter = |key: &str| {
            let (_, rest) = challenge.split_once(&format!("{key}=\""))?;
            rest.split('"').next()
        };
        let request = agent
            .get(parameter("realm").unwrap_or_default())
            .query_pairs(parameter("service").map(|service| ("service", service)))
            .query("scope", format!("repository:{repository}:pull"));
        let token_response = self.call(request, login)?.body_mut().read_to_vec()?;
        let token_response: Value = serde_json::from_slice(&token_response).unwrap_or_default();
        let token = token_response["token"].as_str().or(token_response["access_token"].as_str());
        head(scheme, token.map(|token| format!("Bearer {token}")))
    }

    fn call(
        &self,
        mut request: RequestBuilder<WithoutBody>,
        authorization: Option<String>,
    ) -> Result<Response<Body>, ureq::Error> {
        if let Some(authorization) = authorization {
            request = request.header("Authorization", authorization);
        }
        request.config().timeout_global(Some(self.deadline - Instant::now())).build().call()
    }

    /// Returns `USER:PASSWORD` in base64, from the registry's credential helper, or else from the auth file.
    fn login(&self, registry: &str, name: &str) -> Option<String> {
        let Some(helper) = self.logins["credHelpers"][registry].as_str() else {
            return stored_login(&self.logins, name).map(str::to_owned);
        };
        // The helper reads the name of the registry from its standard input.
        let (input, mut writer) = io::pipe().ok()?;
        writer.write_all(registry.as_bytes()).ok()?;
        drop(writer);
        let mut command = skopeo::command(self.store, &format!("docker-credential-{helper}")).ok()?;
        let output =
            skopeo::run_with_timeout(command.arg("get").stdin(input), self.deadline - Instant::now());
        let login: Value = serde_json::from_slice(&output.ok()?).ok()?;
        Some(STANDARD.encode(format!("{}:{}", login["Username"].as_str()?, login["Secret"].as_str()?)))
    }
}

/// Returns the login whose key is the longest prefix of the image `name`. Docker writes URLs as keys; only their hosts
/// count.
fn stored_login<'a>(logins: &'a Value, name: &str) -> Option<&'a str> {
    let matching = logins["auths"].as_object()?.iter().filter_map(|(key, login)| {
        let host_of_url = key.split_once("://").and_then(|(_, url)| url.split('/').next());
        let prefix = canonical_registry(host_of_url.unwrap_or(key));
        if !Path::new(name).starts_with(prefix) {
            return None;
        }
        Some((prefix.len(), login["auth"].as_str()?))
    });
    matching.max().map(|(_, login)| login)
}

fn agent(registry: &str, is_insecure: bool) -> Agent {
    let pem =
        read_files_with_extension(Path::new("/etc/containers/certs.d").join(registry), "crt").join("\n");
    let mut config = http_client::trusting(&pem).https_only(!is_insecure).proxy(None);
    if is_insecure {
        config = config.tls_config(TlsConfig::builder().disable_verification(true).build());
    }
    config.build().into()
}

/// Returns the repository of an image with its canonical registry, such as `docker.io/library/redis`.
fn full_name(image: &Image) -> String {
    let registry = canonical_registry(&image.registry);
    let library = if registry == HUB && !image.repository.contains('/') { "library/" } else { "" };
    format!("{registry}/{library}{}", image.repository)
}

fn canonical_registry(registry: &str) -> &str {
    if matches!(registry, "" | "index.docker.io" | HUB_API) { HUB } else { registry }
}

/// Returns the digest in the header of a registry's response, if it is well formed. It becomes a file name in the
/// store, so it is validated by parsing it as part of an image reference.
fn digest_of(response: &Response<Body>) -> Option<String> {
    let digest = header(response, "docker-content-digest")?;
    let image = Image::from_rootfs(&format!("docker:///image@{digest}"))?.ok()?;
    image.digest
}

fn header<'a>(response: &'a Response<Body>, name: &str) -> Option<&'a str> {
    response.headers().get(name)?.to_str().ok()
}

fn is_timeout(error: &ureq::Error) -> bool {
    matches!(error, ureq::Error::Timeout(_))
        || matches!(error, ureq::Error::Io(error) if error.kind() == ErrorKind::TimedOut)
}

fn read_files_with_extension(dir: PathBuf, extension: &str) -> Vec<String> {
    let files = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    files.filter(|file| file.extension() == Some(extension.as_ref())).flat_map(fs::read_to_string).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_gets_only_the_login_of_its_registry() {
        let logins = serde_json::json!({"auths": {
            "https://index.docker.io/v1/": {"auth": "hub"},
            "a.example": {"auth": "all"},
            "a.example/shop": {"auth": "shop"},
        }});
        let cases = [
            ("redis:7", "docker.io/library/redis", Some("hub")),
            ("index.docker.io/shop/web", "docker.io/shop/web", Some("hub")),
            ("a.example/shop/web", "a.example/shop/web", Some("shop")),
            ("a.example/shopping", "a.example/shopping", Some("all")),
            ("a.example:5000/shop", "a.example:5000/shop", None),
        ];
        for (image, name, login) in cases {
            assert_eq!((&*full_name(&image.parse().unwrap()), stored_login(&logins, name)), (name, login));
        }
    }
}
