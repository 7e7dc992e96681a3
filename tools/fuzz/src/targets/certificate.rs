//! Reads the certificate of a host, as an operator or a CA provides it.

use capstan_model::time::Timestamp;
use capstan_node::net::tls::issuer::check;

use crate::{Seed, Target, Verdict};

pub(crate) const TARGET: Target = Target { name: "certificate", run, seeds };

/// Self-signed, and made only for this seed.
const PAIR: &str = "\
-----BEGIN CERTIFICATE-----
MIIBPzCB8qADAgECAhQhG/hkl2obVmjX/uDZ3kTGTsQRrzAFBgMrZXAwDDEKMAgG
A1UEAwwBYTAeFw0yNjEyMzAwNjU4NDlaFw0zNTAzMTgwNjU4NDlaMAwxCjAIBgNV
BAMMAWEwKjAFBgMrZXADIQCmSJDCNw/9Y3HG2yE0Bb+PwxHNwnJ5LbV2OIqHuztU
EKNmMGQwHQYDVR0OBBYEFJqV4oQEYNw0pWJsifcEC/+aN7TlMB8GA1UdIwQYMBaA
FJqV4oQEYNw0pWJsifcEC/+aN7TlMA8GA1UdEwEB/wQFMAMBAf8wEQYDVR0RBAow
CIIGYS50ZXN0MAUGAytlcANBALn10h2MvrFgh39wn7ZoJsZvZ4nGlvVGRQUZuOC+
4ksLzGsmVJlAhQE4UtMsqwhgI12VVN3MtH1QpBPbnBwNLgU=
-----END CERTIFICATE-----
-----BEGIN PRIVATE KEY-----
MC4CAQAwBQYDK2VwBCIEIEbanW4D2ImUkJzN/xqOkYR4J/Dgoq9is51N/kA8+R4J
-----END PRIVATE KEY-----
";

fn run(input: &[u8]) -> Verdict {
    let read =
        |pem: &[u8]| check("it", "a.test", pem, Timestamp::ZERO).map(|cert| (cert.pem, cert.expires_at));
    let Ok((stored_pem, expires_at)) = read(input) else { return Verdict::Refused };
    let again = read(stored_pem.as_bytes());
    assert_eq!(again, Ok((stored_pem, expires_at)), "the stored form reads the same");
    Verdict::Understood
}

fn seeds() -> Vec<Seed> {
    vec![Seed::new("pair", PAIR)]
}
