//! Replaces secrets in output by `***`, also where one is split across two reads.

use aho_corasick::{AhoCorasick, AhoCorasickKind, MatchKind};
use capstan_model::steps::IN_URL;
use percent_encoding::percent_encode;
use serde_json::Value;

/// Shorter values would hide ordinary words and numbers.
const BYTES_MIN: usize = 8;

#[derive(Clone)]
pub struct Masks {
    /// Sorted.
    patterns: Vec<Vec<u8>>,
    finder: AhoCorasick,
}

impl Masks {
    /// Hides each value, each of its lines, and the forms that it has in URLs and JSON strings.
    pub fn new<'a>(values: impl Iterator<Item = &'a [u8]>) -> Self {
        let mut patterns = Vec::new();
        for value in values.filter(|value| value.len() >= BYTES_MIN) {
            let in_json = Value::from(String::from_utf8_lossy(value)).to_string();
            patterns.extend([value, &in_json.as_bytes()[1..in_json.len() - 1]].map(<[u8]>::to_vec));
            patterns.push(percent_encode(value, IN_URL).to_string().into_bytes());
            patterns.extend(value.split(|byte| *byte == b'\n').map(|line| line.trim_ascii().to_vec()));
        }
        patterns.retain(|pattern| pattern.len() >= BYTES_MIN);
        patterns.sort_unstable();
        patterns.dedup();
        let mut builder = AhoCorasick::builder();
        builder.match_kind(MatchKind::LeftmostLongest).kind(Some(AhoCorasickKind::NoncontiguousNFA));
        Self { finder: builder.build(&patterns).expect("secrets are bounded"), patterns }
    }

    pub fn is_empty(&self) -> bool {
        self.patterns.is_empty()
    }

    pub fn text(&self, text: &str) -> String {
        String::from_utf8_lossy(&self.take(&mut text.as_bytes().to_vec(), true)).into_owned()
    }

    /// Masks the strings, keys and numbers of a value.
    pub(super) fn json(&self, value: Value) -> Value {
        match value {
            Value::String(text) => self.text(&text).into(),
            Value::Number(number) if self.finder.is_match(&number.to_string()) => "***".into(),
            Value::Array(list) => list.into_iter().map(|element| self.json(element)).collect(),
            Value::Object(fields) => {
                fields.into_iter().map(|(key, field)| (self.text(&key), self.json(field))).collect()
            }
            other => other,
        }
    }

    /// Takes bytes out of a stream's buffer, and masks them. Unless the stream has ended, an end that may be
    /// the beginning of a secret stays.
    pub(crate) fn take(&self, buffer: &mut Vec<u8>, has_ended: bool) -> Vec<u8> {
        let longest = self.patterns.iter().map(Vec::len).max().unwrap_or(0);
        let open_from = |from: usize| {
            let mut starts = from.max(buffer.len().saturating_sub(longest))..buffer.len();
            starts.find(|start| !has_ended && self.begins_with(&buffer[*start..])).unwrap_or(buffer.len())
        };
        let (mut masked, mut copied, mut open) = (Vec::new(), 0, open_from(0));
        for found in self.finder.find_iter(&buffer) {
            if found.start() >= open {
                break;
            }
            masked.extend([&buffer[copied..found.start()], b"***"].concat());
            copied = found.end();
            if copied > open {
                open = open_from(copied);
            }
        }
        masked.extend(&buffer[copied..open]);
        buffer.drain(..open);
        masked
    }

    /// Whether a longer pattern begins with these bytes.
    fn begins_with(&self, bytes: &[u8]) -> bool {
        let next = self.patterns.get(self.patterns.partition_point(|pattern| **pattern <= *bytes));
        next.is_some_and(|pattern| pattern.starts_with(bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_masked_however_the_stream_is_split() {
        let masks = Masks::new(
            [&b"hunter2-long"[..], b"hunter2-longer", b"line one is here\nline \"two\" is", b"short"]
                .into_iter(),
        );
        let stream = b"a hunter2-longer b hunter2-long c hunter2-lo short\nline one is here! line%20one%20is%20here%0Aline%20%22two%22%20is hunter2-long";
        for size in 1..stream.len() {
            let (mut buffer, mut masked) = (Vec::new(), Vec::new());
            for piece in stream.chunks(size) {
                buffer.extend(piece);
                masked.extend(masks.take(&mut buffer, false));
            }
            masked.extend(masks.take(&mut buffer, true));
            assert_eq!(
                String::from_utf8(masked).unwrap(),
                "a *** b *** c hunter2-lo short\n***! *** ***",
                "{size}"
            );
        }
    }

    #[test]
    fn output_without_a_secret_is_not_held_back() {
        let masks = Masks::new([&b"hunter2-long"[..]].into_iter());
        assert_eq!(masks.take(&mut b"progress: 10 %".to_vec(), false), b"progress: 10 %");
    }
}
