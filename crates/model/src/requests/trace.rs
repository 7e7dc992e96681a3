//! The span of a caller, under which the trace of its request belongs (W3C Trace Context).

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::command::CreateWithTerms;
use crate::machine::command::Command;

/// The ids in a `traceparent` header. Neither is zero.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TraceParent {
    pub trace: u128,
    pub span: u64,
}

impl TraceParent {
    /// `None` for an invalid header, which the standard says to ignore. Also `None` if the caller does not
    /// record its span: a trace below it would have no root.
    pub fn parse(header: &str) -> Option<Self> {
        let mut fields = header.split('-');
        let mut next_hex_field = |digits: usize| {
            let is_digit = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
            let field = fields.next().filter(|field| field.len() == digits && field.bytes().all(is_digit))?;
            u128::from_str_radix(field, 16).ok()
        };
        let version = next_hex_field(2)?;
        let trace = next_hex_field(32)?;
        let span = u64::try_from(next_hex_field(16)?).ok()?;
        let flags = next_hex_field(2)?;
        // Later versions may add fields.
        let has_valid_length = version != 0 || fields.next().is_none();
        let is_valid = version != 0xff && has_valid_length && trace != 0 && span != 0;
        let is_sampled = flags & 1 == 1;
        (is_valid && is_sampled).then_some(Self { trace, span })
    }

    /// Makes this span the parent of the request that `command` creates.
    #[must_use]
    pub fn adopt(self, mut command: Command) -> Command {
        if let Command::CreateRequest(create) | Command::CreateWithTerms(CreateWithTerms { create, .. }) =
            &mut command
        {
            Arc::make_mut(create).trace_parent = Some(self);
        }
        command
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_valid_header_of_a_recorded_span_is_a_parent() {
        let trace = "000000000000000000000000000000ab";
        let span = "00000000000000cd";
        for valid in [
            format!("00-{trace}-{span}-01"),
            format!("00-{trace}-{span}-03"),
            format!("01-{trace}-{span}-01-x"),
        ] {
            assert_eq!(TraceParent::parse(&valid), Some(TraceParent { trace: 0xab, span: 0xcd }), "{valid}");
        }
        let ignored = [
            String::new(),
            format!("00-{trace}-{span}-00"),
            format!("00-{trace}-{span}"),
            format!("00-{trace}-{span}-01-x"),
            format!("ff-{trace}-{span}-01"),
            format!("00-{}-{span}-01", trace.to_uppercase()),
            format!("00-+{}-{span}-01", &trace[1..]),
            format!("00-{:032}-{span}-01", 0),
            format!("00-{trace}-{:016}-01", 0),
        ];
        for header in ignored {
            assert_eq!(TraceParent::parse(&header), None, "{header}");
        }
    }
}
