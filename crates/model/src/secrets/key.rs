//! Encrypts secrets with AES-256-GCM. The name and the revision are associated data, so nobody can move a
//! value to another secret, or bring an older one back.

use bytes::Bytes;
use derive_more::Display;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use serde::{Deserialize, Serialize};

use super::{Secret, SecretName};
use crate::machine::sha256;

/// The bytes that [`Key::seal`] adds to a value: the nonce and the tag.
pub(super) const OVERHEAD_BYTES: usize = NONCE_LEN + 16;

/// A 256-bit encryption key for secrets.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
#[debug("Key({})", self.id())]
pub struct Key(pub [u8; 32]);

/// The first bytes of a key's SHA-256. So a node can check a key that it gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
#[display("{_0:016x}")]
pub struct KeyId(pub u64);

impl Key {
    pub fn id(&self) -> KeyId {
        KeyId(u64::from_be_bytes(*sha256::of(self.0).first_chunk().expect("a hash has 32 bytes")))
    }

    /// Encrypts a value. Returns the nonce, the ciphertext and the tag. `nonce` must be random.
    pub fn seal(&self, name: &SecretName, revision: u64, value: &[u8], nonce: [u8; NONCE_LEN]) -> Bytes {
        let mut sealed = value.to_vec();
        self.cipher()
            .seal_in_place_append_tag(
                Nonce::assume_unique_for_key(nonce),
                context(name, revision),
                &mut sealed,
            )
            .expect("a secret is far below the limit of the cipher");
        [&nonce[..], &sealed].concat().into()
    }

    /// The value; `None` if the secret was sealed with another key, or was changed.
    pub fn open(&self, name: &SecretName, secret: &Secret) -> Option<Vec<u8>> {
        let (nonce, sealed) = secret.sealed.split_first_chunk()?;
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let mut sealed = sealed.to_vec();
        Some(self.cipher().open_in_place(nonce, context(name, secret.revision), &mut sealed).ok()?.to_vec())
    }

    fn cipher(&self) -> LessSafeKey {
        LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &self.0).expect("the key has 256 bits"))
    }
}

fn context(name: &SecretName, revision: u64) -> Aad<String> {
    Aad::from(format!("{name} {revision}"))
}
