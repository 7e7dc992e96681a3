//! Keys and certificates.
//!
//! * `key`: the permanent key by which other nodes know this one.
//! * [`issuer`]: the certificates of the ingress.

pub mod authority;
pub mod http;
pub mod issuer;
mod key;

pub use self::key::NodeKey;
pub(crate) use self::key::{FILE as KEY_FILE, hash_of};
