//! SHA-256, for content that people and other programs name, and for secrets.

use ring::digest::{Context, SHA256};

pub fn of(bytes: impl AsRef<[u8]>) -> [u8; 32] {
    of_parts([bytes])
}

/// The hash of all parts, one after the other.
pub fn of_parts(parts: impl IntoIterator<Item = impl AsRef<[u8]>>) -> [u8; 32] {
    let mut context = Context::new(&SHA256);
    for part in parts {
        context.update(part.as_ref());
    }
    context.finish().as_ref().try_into().expect("the hash has 32 bytes")
}
