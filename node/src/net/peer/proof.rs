//! Proofs that one end of an encrypted connection knows a secret.
//!
//! A proof names its connection and its end, so it is worthless on another connection, or when the other end
//! sends it back.

use capstan_model::cluster::members::KeyHash;
use ring::hmac::{self, HMAC_SHA256};

/// An end of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    Dialling = 1,
    Dialled = 2,
}

/// The facts that TLS has proved about a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Secured {
    /// The key of the other end.
    pub peer: KeyHash,
    /// Secret bits that only the two ends can derive from the handshake.
    pub exported: [u8; 32],
}

impl Secured {
    /// Proves that `side` knows `secret`.
    pub fn prove(&self, secret: &[u8], side: Side) -> [u8; 32] {
        let tag = hmac::sign(&hmac::Key::new(HMAC_SHA256, secret), &self.statement(side));
        tag.as_ref().try_into().expect("SHA-256 has 32 bytes")
    }

    /// Whether `proof` is that of `side`. Takes the same time for every wrong proof.
    pub fn is_proof(&self, proof: &[u8; 32], secret: &[u8], side: Side) -> bool {
        hmac::verify(&hmac::Key::new(HMAC_SHA256, secret), &self.statement(side), proof).is_ok()
    }

    fn statement(&self, side: Side) -> [u8; 33] {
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
        let here = Secured { peer: KeyHash([1; 32]), exported: [2; 32] };
        let elsewhere = Secured { exported: [3; 32], ..here.clone() };
        let proof = here.prove(b"secret", Side::Dialling);
        assert!(here.is_proof(&proof, b"secret", Side::Dialling));
        assert!(!here.is_proof(&proof, b"guess", Side::Dialling));
        assert!(!here.is_proof(&proof, b"secret", Side::Dialled), "sent back by the other end");
        assert!(!elsewhere.is_proof(&proof, b"secret", Side::Dialling), "passed on by somebody between");
    }
}
