//! Replaces secrets in output by `***`, also where one is split across two reads.

use aho_corasick::{AhoCorasick, AhoCorasickKind, MatchKind};
use capstan_model::requests::{json::JsonText, steps::WITHHELD};

use super::quoting;

/// Shorter values would hide ordinary words and numbers.
const BYTES_MIN: usize = 8;

/// Masks the values of secrets in output.
#[derive(Clone)]
pub struct Masks {
    /// Sorted.
    patterns: Vec<Vec<u8>>,
    finder: AhoCorasick,
}

impl Masks {
    /// Creates the masks for these secret values. They match each whole value and each of its lines, also in quoted
    /// or escaped form. Parts shorter than [`BYTES_MIN`] are not masked.
    pub fn new<'a>(values: impl Iterator<Item = &'a [u8]>) -> Self {
        let parts = values.flat_map(|value| {
            let lines = value.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
            lines.chain([value])
        });
        let mut patterns: Vec<_> =
            parts.filter(|part| part.len() >= BYTES_MIN).flat_map(quoting::forms).collect();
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
        let has_ended = true;
        let masked = self.drain_masked(&mut text.as_bytes().to_vec(), has_ended);
        String::from_utf8_lossy(&masked).into_owned()
    }

    /// Replaces the secrets in a value for later steps by [`WITHHELD`].
    pub(super) fn withhold(&self, bytes: &[u8]) -> Vec<u8> {
        self.finder.replace_all_bytes(bytes, &vec![WITHHELD; self.patterns.len()])
    }

    /// As [`Self::withhold`], for JSON. If the result is not JSON, because a secret was outside a string, the whole
    /// value is replaced.
    pub(super) fn withhold_json(&self, value: &JsonText) -> JsonText {
        let rest = JsonText::normalised(&String::from_utf8_lossy(&self.withhold(value.as_str().as_bytes())));
        rest.unwrap_or_else(|_| JsonText::string(WITHHELD))
    }

    /// Removes bytes from the front of a stream's buffer, and returns them with each secret replaced by `***`.
    /// Unless the stream has ended, a suffix that may be the beginning of a secret stays in the buffer.
    pub(crate) fn drain_masked(&self, buffer: &mut Vec<u8>, has_ended: bool) -> Vec<u8> {
        let longest_pattern = self.patterns.iter().map(Vec::len).max().unwrap_or(0);
        // The first offset at or after `from` where an incomplete secret may begin, or else the end of the buffer.
        let find_held_start = |from: usize| {
            if has_ended {
                return buffer.len();
            }
            let mut starts = from.max(buffer.len().saturating_sub(longest_pattern))..buffer.len();
            starts.find(|start| self.is_prefix_of_secret(&buffer[*start..])).unwrap_or(buffer.len())
        };

        let mut masked = Vec::new();
        let mut copied_until = 0;
        let mut held_start = find_held_start(0);
        for secret in self.finder.find_iter(&buffer) {
            if secret.start() >= held_start {
                break;
            }
            masked.extend([&buffer[copied_until..secret.start()], b"***"].concat());
            copied_until = secret.end();
            // This secret overlaps the suffix that was to stay, so the suffix has to begin after it.
            if copied_until > held_start {
                held_start = find_held_start(copied_until);
            }
        }
        masked.extend(&buffer[copied_until..held_start]);
        buffer.drain(..held_start);
        masked
    }

    /// Whether a longer pattern begins with these bytes.
    fn is_prefix_of_secret(&self, bytes: &[u8]) -> bool {
        // The patterns are sorted, so only the first greater one needs a check.
        let first_greater = self.patterns.partition_point(|pattern| **pattern <= *bytes);
        self.patterns.get(first_greater).is_some_and(|pattern| pattern.starts_with(bytes))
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
            let mut buffer = Vec::new();
            let mut masked = Vec::new();
            for piece in stream.chunks(size) {
                buffer.extend(piece);
                masked.extend(masks.drain_masked(&mut buffer, false));
            }
            masked.extend(masks.drain_masked(&mut buffer, true));
            assert_eq!(
                String::from_utf8(masked).unwrap(),
                "a *** b *** c hunter2-lo short\n***! *** ***",
                "{size}"
            );
        }
    }

    #[test]
    #[ignore = "needs python3"]
    fn secrets_are_masked_as_real_programs_quote_them() {
        if !capstan_testing::require_programs(&["bash", "python3"]) {
            return;
        }
        let script = r#"exec 2>&1; printf '%q\n' "$S"; declare -p S; sh -c 'export -p' | grep -A1 ' S='
            python3 -X utf8 -c 'if True:
                import json, os, shlex, urllib.parse as u
                s = os.environ["S"]
                print(json.dumps(s), json.dumps(s, ensure_ascii=False), shlex.quote(s), shlex.quote(json.dumps(s)))
                print(u.quote(s), u.quote(s, safe=""), u.quote_plus(s), json.dumps(s).replace("/", "\\/"))'
            set -x; : "$S" "user:$S""#;
        for secret in ["zq7'it's", "zq7 $a\"b\\c/d&e+f(g)!*", "zq7é😀 'x", "zq7\ta\n'b"] {
            for locale in ["C", "C.UTF-8"] {
                let mut bash = std::process::Command::new("bash");
                let ran = bash.args(["-c", script]).env("S", secret).env("LC_ALL", locale).output().unwrap();
                let masked =
                    Masks::new([secret.as_bytes()].into_iter()).text(&String::from_utf8_lossy(&ran.stdout));
                assert!(!masked.contains("zq7") && masked.matches("***").count() == 13, "{locale}: {masked}");
            }
        }
    }

    #[test]
    fn output_without_a_secret_is_not_held_back() {
        let masks = Masks::new([&b"hunter2-long"[..]].into_iter());
        assert_eq!(masks.drain_masked(&mut b"progress: 10 %".to_vec(), false), b"progress: 10 %");
    }
}
