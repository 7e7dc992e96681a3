//! Secrets of tokens. A node generates a secret and shows it once. The cluster stores only its hash.

use capstan_model::{
    auth::token::{SecretHash, TokenId},
    machine::sha256,
};
use capstan_raft_store::ports::Entropy;

/// A new token, with its secret in the clear.
pub struct GeneratedToken {
    pub id: TokenId,
    /// 256 random bits as 64 hexadecimal digits.
    pub secret: String,
}

impl GeneratedToken {
    pub fn generate(entropy: &dyn Entropy) -> Self {
        let secret = format!("{:032x}{:032x}", entropy.u128(), entropy.u128());
        Self { id: TokenId(entropy.u64().to_be_bytes()), secret }
    }

    /// The hash that the cluster stores in place of the secret.
    pub fn hash(&self) -> SecretHash {
        hash(&self.secret)
    }

    /// `ID.SECRET`, as calls send it.
    pub fn text(&self) -> String {
        format!("{}.{}", self.id, self.secret)
    }
}

pub(crate) fn hash(secret: &str) -> SecretHash {
    SecretHash(sha256::of(secret))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_hashed_with_sha_256() {
        // The second example of FIPS 180-2, appendix B.
        let SecretHash(hash) = hash("abcdbcdecdefdefgefghfghighijhijkijkljklmklmnlmnomnopnopq");
        let hex = capstan_model::ids::hex(hash);
        assert_eq!(hex, "248d6a61d20638b8e5c026930c3e6039a33ce45964ff2167f6ecedd419db06c1");
    }
}
