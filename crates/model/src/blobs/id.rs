//! The name of a blob.

use std::str::FromStr;

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::{
    ids::{self, InvalidId, RequestId},
    machine::sha256,
};

/// The content address of a file in the blob store, written as `REQUEST-HEX-BYTES`. As in Bazel's remote cache, the
/// size is a part of the name. So an upload that claims a wrong size cannot take the place of the real content.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display, derive_more::Debug,
)]
#[display("{}-{}-{}", self.request, ids::hex(self.sha256), self.bytes)]
#[debug("{}", self)]
pub struct BlobId {
    /// The request whose step has uploaded it. No other one can claim it as its artifact. The blob of an
    /// image has the log index of its first push here.
    pub request: RequestId,
    pub sha256: [u8; 32],
    pub bytes: u64,
}

impl BlobId {
    pub fn of(request: RequestId, content: &[u8]) -> Self {
        Self { request, sha256: sha256::of(content), bytes: content.len() as u64 }
    }
}

impl FromStr for BlobId {
    type Err = InvalidId;

    fn from_str(text: &str) -> Result<Self, InvalidId> {
        let parse = || {
            let (request, rest) = text.split_once('-')?;
            let (hex, bytes) = rest.split_once('-')?;
            Some(Self {
                request: request.parse().ok()?,
                sha256: ids::from_hex(hex)?,
                bytes: bytes.parse().ok()?,
            })
        };
        parse()
            .ok_or_else(|| ids::invalid(text, "a request id, a SHA-256 in hex and a size, joined by dashes"))
    }
}

/// Computes the id of content that arrives in chunks.
#[derive(Clone)]
pub struct BlobHasher {
    context: ring::digest::Context,
    bytes: u64,
}

impl Default for BlobHasher {
    fn default() -> Self {
        Self { context: ring::digest::Context::new(&ring::digest::SHA256), bytes: 0 }
    }
}

impl BlobHasher {
    pub fn update(&mut self, chunk: &[u8]) {
        self.context.update(chunk);
        self.bytes += chunk.len() as u64;
    }

    /// The size of all chunks so far.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn id(&self, request: RequestId) -> BlobId {
        let digest = self.context.clone().finish();
        BlobId {
            request,
            sha256: digest.as_ref().try_into().expect("the hash has 32 bytes"),
            bytes: self.bytes,
        }
    }
}
