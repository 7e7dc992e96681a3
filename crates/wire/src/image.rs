//! Image references, as people write them (`postgres:16`) and as Diego does (`docker:///postgres#16`).

use std::{fmt, str::FromStr};

/// The scheme of a `rootfs` that is an image.
pub const IMAGE_SCHEME: &str = "docker";

const NAME_BYTES_MAX: usize = 255;
const TAG_BYTES_MAX: usize = 128;

/// An image in a registry, in the grammar of the OCI distribution specification.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Image {
    /// `HOST` or `HOST:PORT`; empty for Docker Hub.
    pub registry: String,
    /// Such as `shop/web`.
    pub repository: String,
    /// Without a tag and a digest, the tag is `latest`.
    pub tag: Option<String>,
    /// `sha256:` and 64 hex digits. It overrides the tag.
    pub digest: Option<String>,
}

/// Why a string is not an image reference.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InvalidImage(&'static str);

impl Image {
    /// The reserved registry of the images in the cluster's own store.
    pub const STORE: &str = "images.capstan";
    /// As in Docker. The options of an overlay mount must fit into one page.
    pub const LAYERS_MAX: usize = 127;

    /// Whether it is in the cluster's own store.
    pub fn is_stored(&self) -> bool {
        self.registry == Self::STORE
    }

    /// Whether a machine runs the images of an architecture, both in Go's words. `unknown` is for images with only data.
    pub fn runs_on(architecture: &str, machine: &str) -> bool {
        architecture == machine || matches!((architecture, machine), ("unknown", _) | ("386", "amd64"))
    }

    /// The 64 hex digits of a valid digest.
    pub fn hex_of(digest: &str) -> Option<&str> {
        if is_digest(digest) { digest.strip_prefix("sha256:") } else { None }
    }

    /// Reads a `rootfs` such as `docker://registry:5000/shop/web#1.8`. `None` if it has another scheme.
    pub fn from_rootfs(rootfs: &str) -> Option<Result<Self, InvalidImage>> {
        let rest = rootfs.strip_prefix(IMAGE_SCHEME)?.strip_prefix("://")?;
        let (registry, path) = rest.split_once('/').unwrap_or((rest, ""));
        Some(Self::checked(registry, path, '#'))
    }

    /// The reverse of [`Self::from_rootfs`].
    pub fn rootfs(&self) -> String {
        format!("{IMAGE_SCHEME}://{}/{}", self.registry, self.path('#'))
    }

    /// The same image by its tag alone.
    pub fn without_digest(&self) -> Self {
        Self { digest: None, ..self.clone() }
    }

    /// Formats the repository, the tag and the digest, without the registry. `before_tag` is the tag's separator.
    fn path(&self, before_tag: char) -> String {
        let tag = self.tag.as_ref().map(|tag| format!("{before_tag}{tag}")).unwrap_or_default();
        let digest = self.digest.as_ref().map(|digest| format!("@{digest}")).unwrap_or_default();
        format!("{}{tag}{digest}", self.repository)
    }

    /// Splits `path` into repository, tag and digest, and validates all parts. `before_tag` is the tag's separator.
    fn checked(registry: &str, path: &str, before_tag: char) -> Result<Self, InvalidImage> {
        fn split(text: &str, at: char) -> (&str, Option<&str>) {
            text.split_once(at).map_or((text, None), |(head, tail)| (head, Some(tail)))
        }
        let (path, digest) = split(path, '@');
        let (repository, tag) = split(path, before_tag);
        let rules = [
            (registry.is_empty() || is_registry(registry), "the registry must be HOST or HOST:PORT"),
            (repository.split('/').all(is_component), "the name may have only a-z 0-9 . _ - and /"),
            (registry.len() + repository.len() < NAME_BYTES_MAX, "the name is longer than 255 bytes"),
            (tag.is_none_or(is_tag), "the tag must be 1 to 128 characters of A-Z a-z 0-9 . _ -"),
            (digest.is_none_or(is_digest), "the digest must be sha256: and 64 hex digits"),
        ];
        match rules.into_iter().find(|(holds, _)| !holds) {
            Some((_, rule)) => Err(InvalidImage(rule)),
            None => Ok(Self {
                registry: registry.to_owned(),
                repository: repository.to_owned(),
                tag: tag.map(str::to_owned),
                digest: digest.map(str::to_owned),
            }),
        }
    }
}

impl FromStr for Image {
    type Err = InvalidImage;

    /// As in Docker, the first component is a registry if it has a dot or a port, or is `localhost`.
    fn from_str(text: &str) -> Result<Self, InvalidImage> {
        let named =
            text.split_once('/').filter(|(host, _)| host.contains(['.', ':']) || *host == "localhost");
        let (registry, path) = named.unwrap_or(("", text));
        Self::checked(registry, path, ':')
    }
}

impl fmt::Display for Image {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let slash = if self.registry.is_empty() { "" } else { "/" };
        write!(f, "{}{slash}{}", self.registry, self.path(':'))
    }
}

impl fmt::Display for InvalidImage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

impl std::error::Error for InvalidImage {}

fn is_registry(text: &str) -> bool {
    !text.starts_with(['-', '.', ':'])
        && text.chars().all(|c| c.is_ascii_alphanumeric() || ".-:[]".contains(c))
}

/// Whether `text` is valid as one of the slash-separated parts of a repository name.
fn is_component(text: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    text.starts_with(is_plain)
        && text.ends_with(is_plain)
        && text.chars().all(|c| is_plain(c) || "._-".contains(c))
}

fn is_tag(text: &str) -> bool {
    (1..=TAG_BYTES_MAX).contains(&text.len())
        && !text.starts_with(['.', '-'])
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
}

fn is_digest(text: &str) -> bool {
    let is_hex = |hex: &str| hex.len() == 64 && hex.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
    text.strip_prefix("sha256:").is_some_and(is_hex)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_spellings_name_the_same_image() {
        let digest = format!("sha256:{}", "4f".repeat(32));
        let cases = [
            ("postgres".to_owned(), "docker:///postgres".to_owned()),
            ("shop/web:1.8".to_owned(), "docker:///shop/web#1.8".to_owned()),
            ("localhost:5000/web:1".to_owned(), "docker://localhost:5000/web#1".to_owned()),
            (format!("ghcr.io/a/b:1@{digest}"), format!("docker://ghcr.io/a/b#1@{digest}")),
            (format!("redis@{digest}"), format!("docker:///redis@{digest}")),
        ];
        for (short, rootfs) in cases {
            let image: Image = short.parse().unwrap();
            assert_eq!((image.to_string(), image.rootfs()), (short, rootfs.clone()));
            assert_eq!(Image::from_rootfs(&rootfs), Some(Ok(image)));
        }
        assert_eq!(Image::from_rootfs("preloaded:host"), None);
    }

    #[test]
    fn invalid_references_are_refused() {
        for text in ["", "Web", "web:", "web:a b", "../web", "a//b", "-x.io/web", "web@sha256:00", "web#1"] {
            assert!(text.parse::<Image>().is_err(), "{text}");
        }
    }
}
