//! Answers DNS queries.

use capstan_model::processes::lrp::endpoints::EndpointTable;
use capstan_node::net::dns::{Transport, answer};

use crate::{Seed, Target, Verdict};

pub(crate) const TARGET: Target = Target { name: "dns_query", run, seeds };

/// The code of an answer to a query that cannot be read.
const FORMAT_ERROR: u8 = 1;

/// Answers the input as a DNS query. Checks that the reply has the id of the query, and gets no reply itself.
fn run(input: &[u8]) -> Verdict {
    let table = EndpointTable::default();
    let Some(reply) = answer(Some(&table), input, Transport::Udp) else { return Verdict::Refused };
    assert_eq!(reply[..2], input[..2], "the answer has another id");
    let again = answer(Some(&table), &reply, Transport::Udp);
    assert_eq!(again, None, "two servers could answer each other for ever");
    let response_code = reply[3] & 0xf;
    Verdict::of(response_code != FORMAT_ERROR)
}

fn seeds() -> Vec<Seed> {
    vec![
        Seed::new(
            "address",
            b"\0\x07\x01\0\0\x01\0\0\0\0\0\0\x0cip-10-0-0-11\x07capstan\0\0\x01\0\x01".as_slice(),
        ),
        Seed::new(
            "service-with-edns",
            b"\0\x07\x01\0\0\x01\0\0\0\0\0\x01\x05_http\x04_tcp\x03web\x07capstan\0\0\x21\0\x01\
              \0\0\x29\x10\0\0\0\0\0\0\0"
                .as_slice(),
        ),
    ]
}
