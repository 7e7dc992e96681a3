//! `/cluster/v1/ca.pem` and `/cluster/v1/ca/rotate`: the certificate authority that clients trust.

use std::fmt::Write;

use base64::{Engine, prelude::BASE64_STANDARD};
use capstan_model::{
    cluster::members::{Authority, KeyHash, MembersCommand},
    machine::{command::Command, sha256},
    time::Timestamp,
};
use capstan_raft_store::handle::{Consistency, View};
use http::StatusCode;

use super::check_version;
use crate::{
    context::{Context, auth},
    http::{
        error::{ApiError, members::MemberRefusal},
        request::RequestHead,
        response::{self, Response, at_index},
    },
};

/// Characters in a line of PEM.
const LINE_LEN: usize = 64;

/// Responds from memory, because new clients need the certificate even when there is no leader.
pub(crate) fn get(api: &Context) -> Result<Response, ApiError> {
    show(&api.parts.cluster.view())
}

/// Replaces the authority, and responds with the new certificates.
pub(crate) async fn rotate(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let cluster = &api.parts.cluster;
    let view = cluster.read(Consistency::Linearizable).await?;
    let state = view.state();
    check_version(state)?;
    let former = state.members.authority().map(|former| &**former);
    // Use the log time, because the clock of this node may be wrong.
    let authority = api.parts.authorities.make(former, state.log_time());
    let command = Command::Members(MembersCommand::ReplaceAuthority(Box::new(authority)));
    let index = api.commit(command, auth::options(head, b"")?).await?;
    show(&cluster.read(Consistency::AtLeast(index)).await?)
}

fn show(view: &View) -> Result<Response, ApiError> {
    let state = view.state();
    let authority = state.members.authority().ok_or(MemberRefusal::NoAuthority)?;
    let text = certificates(authority, state.log_time());
    Ok(at_index(response::with_body(StatusCode::OK, response::TEXT, text), view.index()))
}

/// Returns the certificate of the authority in PEM, followed by that of the former authority while clients still have
/// time to switch. A comment above each certificate gives its hash, which clients can use in place of the file.
fn certificates(authority: &Authority, now: Timestamp) -> String {
    let mut certificates = vec![&authority.certificate];
    if let Some((former, end)) = &authority.former
        && now < *end
    {
        certificates.push(former);
    }
    let mut text = String::new();
    for certificate in certificates {
        let hash = KeyHash(sha256::of(certificate));
        // Writing to a String cannot fail.
        let _ = writeln!(text, "# {hash}\n-----BEGIN CERTIFICATE-----");
        let encoded = BASE64_STANDARD.encode(certificate);
        for start in (0..encoded.len()).step_by(LINE_LEN) {
            let _ = writeln!(text, "{}", &encoded[start..encoded.len().min(start + LINE_LEN)]);
        }
        text.push_str("-----END CERTIFICATE-----\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn the_former_certificate_follows_until_its_time_is_over() {
        let authority = Authority {
            certificate: Bytes::from_static(&[0; 49]),
            key: Bytes::from_static(b"secret"),
            hash: KeyHash([0; 32]),
            former: Some((Bytes::from_static(b"abc"), Timestamp(10))),
            signed_by_former: None,
        };
        // The hash is that of the first example in FIPS 180-2.
        let former = "\
# sha256:ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad
-----BEGIN CERTIFICATE-----
YWJj
-----END CERTIFICATE-----
";
        let both = certificates(&authority, Timestamp(9));
        let first = certificates(&authority, Timestamp(10));
        assert_eq!(both, format!("{first}{former}"));
        let lines: Vec<&str> = first.lines().collect();
        let expected = ["-----BEGIN CERTIFICATE-----", &"A".repeat(64), "AA==", "-----END CERTIFICATE-----"];
        assert_eq!(lines[1..], expected);
    }
}
