//! Makes the answer to a query.

use capstan_container::dns_query::{self, InvalidQuery, UDP_MAX};
use capstan_model::processes::lrp::endpoints::EndpointTable;
use hickory_proto::{
    ProtoError,
    op::{Edns, Header, Message, OpCode, ResponseCode, emit_message_parts},
    rr::Record,
    serialize::binary::{BinEncodable, BinEncoder},
};
use rand::seq::SliceRandom;
use tracing::warn;

use super::zone;

/// The longest UDP answer without EDNS.
const UDP_LEAST: u16 = 512;
/// The bytes of the EDNS record, which has no options.
const EDNS_BYTES: u16 = 11;
/// A reference to the name of the question. It comes right after the 12 bytes of the header.
const QUESTION: u16 = 0xc000 | 12;

/// The protocol over which a DNS query arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transport {
    Udp,
    Tcp,
}

/// Answers a message. `table` is the newest one, or `None` if the node does not know it yet. Returns `None`
/// for a message that gets no answer.
pub fn answer(table: Option<&EndpointTable>, message: &[u8], transport: Transport) -> Option<Vec<u8>> {
    let query = match dns_query::read(message) {
        Ok(query) => query,
        Err(InvalidQuery::Ignored) => return None,
        Err(InvalidQuery::Refused(refusal)) => return Some(refusal),
    };

    let mut answer = Message::response(query.id, OpCode::Query);
    answer.metadata.recursion_desired = query.wants_recursion;
    answer.add_query(query.question.clone());
    answer.metadata.checking_disabled = query.checking_disabled;
    if let Some(query_edns) = query.edns {
        let mut edns = Edns::new();
        edns.set_max_payload(UDP_MAX).set_dnssec_ok(query_edns.dnssec_ok);
        answer.set_edns(edns);
    }

    let has_unknown_edns_version = query.edns.as_ref().is_some_and(|edns| edns.version > 0);
    if has_unknown_edns_version {
        answer.metadata.response_code = ResponseCode::BADVERS;
    } else {
        zone::look_up(table, &query.question, &mut answer);
    }

    let udp_size_max = query.edns.map_or(UDP_LEAST, |edns| edns.payload.clamp(UDP_LEAST, UDP_MAX));
    let size_max = if transport == Transport::Udp { udp_size_max } else { u16::MAX };
    let bytes = encode(answer, size_max, transport);
    bytes.inspect_err(|error| warn!("cannot write a DNS answer: {error}")).ok()
}

/// Encodes a response. If it is too long, leaves out its additional records, and then some of its answers. The
/// remaining answers are the same each time, because proxies would mistake other ones for new instances.
fn encode(mut response: Message, size_max: u16, transport: Transport) -> Result<Vec<u8>, ProtoError> {
    let (bytes, header) = write(&response, Order::Random, size_max)?;
    if !header.metadata.truncation {
        return Ok(bytes);
    }

    response.additionals.clear();
    // A trial run counts the answers that fit, with room left for the EDNS record.
    let (_, header) = write(&response, Order::Fixed, size_max - EDNS_BYTES)?;
    let fitting = usize::from(header.counts.answers);
    // Resolvers that see this ask again over TCP. An answer over TCP is the longest that they can get.
    response.metadata.truncation = transport == Transport::Udp && fitting < response.answers.len();
    response.answers.truncate(fitting);
    write(&response, Order::Random, size_max).map(|(bytes, _)| bytes)
}

/// The order of the answers in a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Order {
    Fixed,
    /// Many callers take the first one.
    Random,
}

/// Writes as many records as there is room for. The header has their numbers, and whether some are missing.
fn write(response: &Message, order: Order, size_max: u16) -> Result<(Vec<u8>, Header), ProtoError> {
    let mut answers: Vec<AnswerRecord<'_>> = response.answers.iter().map(AnswerRecord).collect();
    if order == Order::Random {
        answers.shuffle(&mut rand::rng());
    }
    let mut bytes = Vec::new();
    let header = {
        let mut encoder = BinEncoder::new(&mut bytes);
        encoder.set_max_size(size_max);
        emit_message_parts(
            &response.metadata,
            &mut response.queries.iter(),
            &mut answers.iter(),
            &mut response.authorities.iter(),
            &mut response.additionals.iter(),
            response.edns.as_ref(),
            None, // No signature.
            &mut encoder,
        )?
    };
    Ok((bytes, header))
}

/// A record under the name of the question. `hickory_proto` shortens only the first 120 names of a message,
/// and a thousand whole names do not fit into one.
struct AnswerRecord<'a>(&'a Record);

impl BinEncodable for AnswerRecord<'_> {
    fn emit(&self, encoder: &mut BinEncoder<'_>) -> Result<(), ProtoError> {
        let Record { dns_class, ttl, data, .. } = self.0;
        encoder.emit_u16(QUESTION)?;
        data.record_type().emit(encoder)?;
        dns_class.emit(encoder)?;
        encoder.emit_u32(*ttl)?;
        // The length precedes the data, so reserve its place and fill it in afterwards.
        let length = encoder.place::<u16>()?;
        data.emit(encoder)?;
        // The whole message is shorter than 64 KiB.
        let bytes = encoder.len_since_place(&length) as u16;
        length.replace(encoder, bytes)
    }
}
