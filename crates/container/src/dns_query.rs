//! Reads DNS queries (RFC 1035), with EDNS (RFC 6891), for the DNS servers of nodes and of containers.
//!
//! The parser of `hickory_proto` gets only the question, because some records make it panic: for example, a
//! signature that is cut short. Any caller can send those. Of the other records, only OPT
//! affects the answer.

use hickory_proto::op::{Message, Query, ResponseCode};

/// The longest UDP response with EDNS. Longer ones need many packets, and one lost packet loses the response.
pub const UDP_MAX: u16 = 4096;
const HEADER: usize = 12;
/// The record type of EDNS.
const OPT: u16 = 41;
/// The record type of signatures.
const TSIG: u16 = 250;

/// A query with one question.
pub struct ValidQuery {
    pub id: u16,
    pub wants_recursion: bool,
    pub checking_disabled: bool,
    pub question: Query,
    pub edns: Option<Edns>,
}

/// The EDNS options (RFC 6891) of a DNS query.
#[derive(Clone, Copy)]
pub struct Edns {
    pub version: u8,
    /// The longest UDP answer that the caller accepts.
    pub payload: u16,
    /// The DO bit, which the response copies (RFC 3225).
    pub dnssec_ok: bool,
}

/// What a DNS server does with a message that is not a valid query.
pub enum InvalidQuery {
    /// The message is not a query. An answer to it could begin an endless exchange with another server.
    Ignored,
    /// The message gets this answer: a header with the reason, and an OPT record if it has one.
    Refused(Vec<u8>),
}

/// The start of a record, without its data.
struct RecordHead {
    has_root_name: bool,
    kind: u16,
    /// The meaning of its class and TTL, if it is an OPT record.
    edns: Edns,
}

/// Validates a DNS message, and returns its single question with its flags and EDNS options.
///
/// # Errors
/// The message is malformed, or is not a plain query.
pub fn read(message: &[u8]) -> Result<ValidQuery, InvalidQuery> {
    let header: &[u8; HEADER] = message.first_chunk().ok_or(InvalidQuery::Ignored)?;
    let [_, _, flags, more_flags, ..] = *header;
    let is_response = flags & 0x80 != 0;
    let opcode = flags & 0x78;
    if is_response {
        return Err(InvalidQuery::Ignored);
    }

    let number = |at: usize| u16::from_be_bytes([header[at], header[at + 1]]);
    let [id, questions, answers, authorities, additionals] = [0, 4, 6, 8, 10].map(number);
    // A question is a name, and 4 bytes of type and class.
    let questions_end = (0..questions).try_fold(HEADER, |at, _| Some(end_of_name(message, at)? + 4));
    let record_count = [answers, authorities, additionals].into_iter().map(usize::from).sum();
    let records = questions_end.and_then(|end| record_heads(message, end, record_count));
    let opt_records: Vec<&RecordHead> =
        records.iter().flatten().filter(|record| record.kind == OPT).collect();
    let edns = opt_records.first().map(|record| record.edns);

    let refused = |code| InvalidQuery::Refused(refusal(header, code, edns));
    if opcode != 0 {
        return Err(refused(ResponseCode::NotImp));
    }
    // A signed query (TSIG) is rejected, because this server has no keys to sign its response.
    let is_legal = |record: &RecordHead| record.kind != TSIG && (record.kind != OPT || record.has_root_name);
    let has_only_a_question = questions == 1 && answers == 0 && authorities == 0;
    let has_legal_records = records.as_ref().is_some_and(|records| records.iter().all(is_legal));
    let is_well_formed = has_only_a_question && opt_records.len() <= 1 && has_legal_records;
    if !is_well_formed {
        return Err(refused(ResponseCode::FormErr));
    }

    let question_only = questions_end.and_then(|end| message.get(..end));
    let mut question_only = question_only.ok_or_else(|| refused(ResponseCode::FormErr))?.to_vec();
    // Sets ARCOUNT to 0, because the copy has no additional records.
    question_only[10..HEADER].fill(0);
    let parsed = Message::from_vec(&question_only).ok().and_then(|mut message| message.queries.pop());
    let question = parsed.ok_or_else(|| refused(ResponseCode::FormErr))?;
    Ok(ValidQuery {
        id,
        wants_recursion: flags & 1 != 0,
        checking_disabled: more_flags & 0x10 != 0,
        question,
        edns,
    })
}

/// Returns the offset after the domain name at `start`. `None` if the name is cut short, or is the first one and has a
/// compression pointer.
fn end_of_name(message: &[u8], start: usize) -> Option<usize> {
    let mut at = start;
    loop {
        match *message.get(at)? {
            0 => return Some(at + 1),
            label_length @ 1..=63 => at += 1 + usize::from(label_length),
            // A compression pointer has two bytes, and ends the name.
            0xc0.. if start > HEADER => return Some(at + 2),
            _ => return None,
        }
    }
}

/// Reads `count` records from this offset on. `None` if one is cut short.
fn record_heads(message: &[u8], mut at: usize, count: usize) -> Option<Vec<RecordHead>> {
    let mut heads = Vec::new();
    for _ in 0..count {
        let name_end = end_of_name(message, at)?;
        let has_root_name = name_end == at + 1;
        // TYPE (2 bytes), CLASS (2), TTL (4) and RDLENGTH (2). OPT keeps its fields in CLASS and TTL.
        let fixed: &[u8; 10] = message.get(name_end..)?.first_chunk()?;
        let number = |at: usize| u16::from_be_bytes([fixed[at], fixed[at + 1]]);
        let data_bytes = usize::from(number(8));
        at = name_end + fixed.len() + data_bytes;
        if at > message.len() {
            return None;
        }
        let edns = Edns { version: fixed[5], payload: number(2), dnssec_ok: fixed[6] & 0x80 != 0 };
        heads.push(RecordHead { has_root_name, kind: number(0), edns });
    }
    Some(heads)
}

/// The answer to a query that cannot be read: its own header with the reason, and no question.
fn refusal(header: &[u8; HEADER], code: ResponseCode, edns: Option<Edns>) -> Vec<u8> {
    let [id_high, id_low, flags, ..] = *header;
    // An answer has the operation of its query, and its recursion-desired flag.
    let mut refusal =
        vec![id_high, id_low, 0x80 | (flags & 0x79), code.low(), 0, 0, 0, 0, 0, 0, 0, edns.is_some().into()];
    if let Some(edns) = edns {
        let [_, kind] = OPT.to_be_bytes();
        let [high, low] = UDP_MAX.to_be_bytes();
        // An OPT record: root name, type, payload size, extended code, version, flags with the DO bit, and no data.
        refusal.extend([0, 0, kind, high, low, 0, 0, u8::from(edns.dnssec_ok) << 7, 0, 0, 0]);
    }
    refusal
}
