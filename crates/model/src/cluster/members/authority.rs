//! The certificate authority of the cluster, whose certificate clients trust.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::KeyHash;
use crate::time::Timestamp;

/// The cluster's certificate authority. Each node signs its own certificate for clients with the key of the authority.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
// Keys stay out of logs.
#[debug("Authority({hash})")]
pub struct Authority {
    /// X.509 in DER.
    pub certificate: Bytes,
    /// Its private key, PKCS#8 in DER.
    pub key: Bytes,
    /// The SHA-256 of `certificate`.
    pub hash: KeyHash,
    /// The previous certificate, which clients may still trust, and the log time from which on `ca.pem` lacks
    /// it.
    pub former: Option<(Bytes, Timestamp)>,
    /// A certificate for `key` that the former authority has signed, in DER. With it, clients that trust only
    /// the former authority trust this one too.
    pub signed_by_former: Option<Bytes>,
}
