//! Proofs that one end of an encrypted connection knows a secret.
//!
//! A proof names its connection and its end, so it is worthless on another connection, or when the other end
//! sends it back.

use capstan_model::cluster::members::KeyHash;
use ring::hmac::{self, HMAC_SHA256};

/// An end of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConnectionSide {
    Dialling = 1,
    Dialled = 2,
}

/// The facts that TLS has proved about a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsFacts {
    /// The key of the other end.
    pub peer: KeyHash,
    /// Secret bits that only the two ends can derive from the handshake.
    pub exported: [u8; 32],
}

impl TlsFacts {
    /// Proves that `side` knows `secret`.
    pub fn prove(&self, secret: &[u8], side: ConnectionSide) -> [u8; 32] {
        let tag = hmac::sign(&hmac::Key::new(HMAC_SHA256, secret), &self.statement(side));
        tag.as_ref().try_into().expect("SHA-256 has 32 bytes")
    }

    /// Whether `proof` is that of `side`. Takes the same time for every wrong proof.
    pub fn is_proof(&self, proof: &[u8; 32], secret: &[u8], side: ConnectionSide) -> bool {
        hmac::verify(&hmac::Key::new(HMAC_SHA256, secret), &self.statement(side), proof).is_ok()
    }

    /// Returns the message that a proof signs: one byte for the side, and then the keying material exported from this
    /// TLS session. So a proof is valid only for one side of one connection.
    fn statement(&self, side: ConnectionSide) -> [u8; 33] {
        let mut statement = [side as u8; 33];
        statement[1..].copy_from_slice(&self.exported);
        statement
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proof_holds_for_one_secret_one_side_and_one_connection() {
        let here = TlsFacts { peer: KeyHash([1; 32]), exported: [2; 32] };
        let elsewhere = TlsFacts { exported: [3; 32], ..here.clone() };
        let proof = here.prove(b"secret", ConnectionSide::Dialling);
        assert!(here.is_proof(&proof, b"secret", ConnectionSide::Dialling));
        assert!(!here.is_proof(&proof, b"guess", ConnectionSide::Dialling));
        assert!(!here.is_proof(&proof, b"secret", ConnectionSide::Dialled), "sent back by the other end");
        assert!(
            !elsewhere.is_proof(&proof, b"secret", ConnectionSide::Dialling),
            "passed on by somebody between"
        );
    }
}
