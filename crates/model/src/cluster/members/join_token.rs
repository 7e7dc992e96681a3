//! The text with which a new machine joins: `cap1-` and 48 hexadecimal digits, `@`, and the addresses of
//! members. A worker's token has a `w` before the digits.

use std::{fmt, str::FromStr};

use super::InvitationId;
use crate::{
    auth::token::SecretHash,
    ids::{from_hex, hex},
    machine::sha256,
};

const START: &str = "cap1-";
const WORKER: &str = "w";
/// More addresses than any token has.
const ADDRESSES_MAX: usize = 16;

/// The secret string with which a new server or worker joins the cluster, parsed.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
// The secret stays out of logs.
#[debug("JoinToken({id})")]
pub struct JoinToken {
    pub id: InvitationId,
    pub secret: [u8; 16],
    /// `host:port` of members, for peers; at least one.
    pub addresses: Vec<String>,
    /// Whether the invitation is for workers. A machine needs to know that before it opens any port. The
    /// cluster does not rely on it.
    pub is_worker: bool,
}

/// Says what is wrong with a token, without repeating its secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("this is not a join token, as capstan node invite prints it: {0}")]
pub struct InvalidJoinToken(&'static str);

impl JoinToken {
    /// The hash that State keeps in place of the secret.
    pub fn hash(&self) -> SecretHash {
        Self::hash_of(&self.secret)
    }

    /// As [`Self::hash`], for the secret of any token.
    pub fn hash_of(secret: &[u8; 16]) -> SecretHash {
        SecretHash(sha256::of(secret))
    }
}

impl fmt::Display for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{START}{}", if self.is_worker { WORKER } else { "" })?;
        write!(f, "{}{}@{}", hex(self.id.0), hex(self.secret), self.addresses.join(","))
    }
}

impl FromStr for JoinToken {
    type Err = InvalidJoinToken;

    /// Parses `cap1-[w]HEX@HOST:PORT,…`. The hex digits hold the id (8 bytes) and the secret (16 bytes).
    fn from_str(text: &str) -> Result<Self, InvalidJoinToken> {
        const SURROUNDED: &str = "there is other text around it; give only the word that begins with cap1-";
        // Some editors begin a file with a byte order mark.
        let text = text.trim_start_matches('\u{feff}').trim();
        let no_prefix_reason = if text.contains(START) { SURROUNDED } else { "it does not begin with cap1-" };
        let rest = text.strip_prefix(START).ok_or(InvalidJoinToken(no_prefix_reason))?;
        let (digits, addresses) =
            rest.split_once('@').ok_or(InvalidJoinToken("@HOST:PORT is missing at its end"))?;

        let is_worker = digits.starts_with(WORKER);
        let digits = digits.strip_prefix(WORKER).unwrap_or(digits);
        let bytes: [u8; 24] = from_hex(digits)
            .ok_or(InvalidJoinToken("it must have 48 hexadecimal digits before the @; copy it again"))?;
        let (id, secret) = bytes.split_at(8);

        let addresses: Vec<_> = addresses.split(',').map(|address| address.trim().to_owned()).collect();
        if addresses.iter().any(|address| address.contains(char::is_whitespace)) {
            return Err(InvalidJoinToken(SURROUNDED));
        }
        let has_port =
            |address: &String| address.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
        if addresses.len() > ADDRESSES_MAX || !addresses.iter().all(has_port) {
            return Err(InvalidJoinToken("the part after the @ is not a list of HOST:PORT; copy it again"));
        }
        Ok(Self {
            id: InvitationId(id.try_into().expect("eight bytes")),
            secret: secret.try_into().expect("sixteen bytes"),
            addresses,
            is_worker,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_read_as_it_is_shown() {
        let token = JoinToken {
            id: InvitationId([1; 8]),
            secret: [0xab; 16],
            addresses: vec!["10.0.0.1:8741".to_owned(), "[::1]:1".to_owned()],
            is_worker: false,
        };
        let of_worker = JoinToken { is_worker: true, ..token.clone() };
        assert!(of_worker.to_string().starts_with("cap1-w0101"));
        assert_eq!(of_worker.to_string().parse(), Ok(of_worker));
        let text = token.to_string();
        assert!(
            text.starts_with("cap1-0101010101010101abab") && text.ends_with("@10.0.0.1:8741,[::1]:1"),
            "{text}"
        );
        assert_eq!(format!(" {text}\n").parse(), Ok(token.clone()));
        assert_eq!(format!("\u{feff}{text}\r\n").parse(), Ok(token));
        for (wrong, reason) in [
            ("", "does not begin with cap1-"),
            (&text[1..], "does not begin with cap1-"),
            ("cap1-", "@HOST:PORT is missing"),
            ("cap1-00@a:1", "48 hexadecimal digits"),
            (&text.replacen("01", "0x", 1), "48 hexadecimal digits"),
            (&text.replace('@', "@,"), "not a list of HOST:PORT"),
            (&text[..text.len() - 1], "not a list of HOST:PORT"),
            (&format!("capstan server --join {text}"), "other text around it"),
            (&format!("{text} --data /var/lib/capstan"), "other text around it"),
            (&format!("'{text}'"), "other text around it"),
        ] {
            let error = wrong.parse::<JoinToken>().expect_err(wrong).to_string();
            assert!(error.contains("capstan node invite") && !error.contains("abab"), "{error}");
            assert!(error.contains(reason), "{wrong}: {error}");
        }
    }
}
