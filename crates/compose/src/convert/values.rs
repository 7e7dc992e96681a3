//! The forms of single values: commands, ports, sizes and durations.

use std::{net::IpAddr, ops::RangeInclusive, sync::Arc};

use capstan_model::{processes::lrp::validate::FIXED_PORTS_MAX, requests::spec::Wait};

use super::Converter;
use crate::{
    finding::KeyResult,
    load::{Node, Value},
};

const MIB: f64 = 1024.0 * 1024.0;
const PORT_FORM: &str =
    "[ADDRESS:][HOST_PORT:]PORT[/udp], with ports from 1 to 65535 and ranges of at most 256";

/// An entry of the `ports` of a service.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Port {
    /// As in `publish`.
    Fixed(String),
    /// The cell chooses the host port.
    Dynamic(u16),
}

impl Converter<'_> {
    /// A list of words, or a string that is split as a shell would split it. No shell runs it.
    pub(super) fn command(&self, node: &Node) -> KeyResult<Vec<String>> {
        let Value::Text(line) = &node.value else { return node.strings() };
        let unclosed = || node.at.error("a quote is not closed", "close it, or write the command as a list");
        let (words, operator) = split_words(line).ok_or_else(unclosed)?;
        if let Some(c) = operator {
            self.add(node.at.note(format!("ends at {c}, as in Docker; only sh -c '…' runs a shell")));
        }
        Ok(words)
    }

    /// Parses one item of `ports`, in the short form `[ADDRESS:][HOST_PORT:]PORT[/udp]` or as a mapping. A range gives
    /// several ports. Without a host port, or with 0, the cell chooses one.
    pub(super) fn ports(&self, node: &Node) -> KeyResult<Vec<Port>> {
        let mut address = "";
        let mut published = "";
        let mut target = "";
        let mut protocol = "tcp";
        if let Value::Text(text) = &node.value {
            let ports;
            (ports, protocol) = text.split_once('/').unwrap_or((text, protocol));
            let mut parts = ports.rsplitn(3, ':');
            target = parts.next().unwrap_or_default();
            published = parts.next().unwrap_or_default();
            address = parts.next().unwrap_or_default();
        } else {
            self.read_fields(node, |key, field| {
                match key {
                    "host_ip" => address = field.text()?,
                    "published" => published = field.text()?,
                    "target" => target = field.text()?,
                    "protocol" => protocol = field.text()?,
                    "mode" | "name" | "app_protocol" => return Err(super::no_effect(field)),
                    _ => return Err(super::unsupported(field)),
                }
                Ok(())
            })?;
        }

        let invalid = || node.must_be(PORT_FORM);
        let suffix = match protocol.to_lowercase().as_str() {
            "tcp" => "",
            "udp" => "/udp",
            _ => return Err(invalid()),
        };
        let address = match address.trim_matches(['[', ']']) {
            "" => String::new(),
            address => match address.parse().map_err(|_| invalid())? {
                IpAddr::V4(address) => format!("{address}:"),
                IpAddr::V6(address) => format!("[{address}]:"),
            },
        };

        let targets = range(target).ok_or_else(invalid)?;
        if matches!(published, "" | "0") {
            if !address.is_empty() || !suffix.is_empty() {
                let text = "a port with an address or with UDP needs a fixed host port";
                return Err(node.at.error(text, format!("write {address}{target}:{target}{suffix}")));
            }
            return Ok(targets.map(Port::Dynamic).collect());
        }
        let host_ports = range(published).ok_or_else(invalid)?;
        if host_ports.len() != targets.len() {
            return Err(node.at.error("the two ranges differ in length", "name one host port for each port"));
        }
        Ok(host_ports
            .zip(targets)
            .map(|(host, port)| Port::Fixed(format!("{address}{host}:{port}{suffix}")))
            .collect())
    }
}

/// Splits a command line into words, with quotes and backslash escapes. It stops at the first shell operator outside
/// quotes, such as `|`, and returns that too. Returns `None` if a quote is not closed.
pub fn split_words(line: &str) -> Option<(Vec<String>, Option<char>)> {
    let mut words = Vec::new();
    let mut word = None::<String>;
    let mut quote = None;
    let mut chars = line.chars();
    let mut operator = None;
    while let Some(c) = chars.next() {
        match (quote, c) {
            (Some(open), _) if c == open => quote = None,
            (None | Some('"'), '\\') => word.get_or_insert_default().push(match chars.next() {
                Some('n') => '\n',
                Some('t') => '\t',
                other => other.unwrap_or('\\'),
            }),
            (None, '"' | '\'') => {
                quote = Some(c);
                // Begin a word, so that `""` counts as an empty one.
                word.get_or_insert_default();
            }
            (None, ' ' | '\t' | '\r' | '\n') => words.extend(word.take()),
            (None, ';' | '&' | '|' | '<' | '>') => {
                operator = Some(c);
                break;
            }
            _ => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    if quote.is_some() { None } else { Some((words, operator)) }
}

/// Parses `PORT` or `FIRST-LAST`. Returns `None` for port 0, and for an empty or too long range.
fn range(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let range: RangeInclusive<u16> = first.parse().ok()?..=last.parse().ok()?;
    let is_valid = *range.start() > 0 && (1..=FIXED_PORTS_MAX).contains(&range.len());
    is_valid.then_some(range)
}

/// A size such as `512m` or `1.5gb`, rounded up.
pub(super) fn mebibytes(node: &Node) -> KeyResult<u32> {
    let text = node.text()?.to_lowercase();
    let wrong = || node.must_be("a size such as 512m");
    let number_end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, unit) = text.split_at(number_end);
    let number: f64 = number.parse().map_err(|_| wrong())?;
    let power = match unit.trim_start().trim_end_matches('b').trim_end_matches('i') {
        "" => 0,
        "k" => 1,
        "m" => 2,
        "g" => 3,
        "t" => 4,
        _ => return Err(wrong()),
    };
    let size = (number * 1024_f64.powi(power) / MIB).ceil();
    if size <= f64::from(i32::MAX) { Ok(size as u32) } else { Err(wrong()) }
}

/// Validates a duration, and returns it unchanged: compose files and manifests both write durations as Go does.
pub(super) fn duration(node: &Node) -> KeyResult<String> {
    let text = node.string()?;
    let is_valid = !text.starts_with('-') && Wait::try_from(Arc::<str>::from(&*text)).is_ok();
    if is_valid { Ok(text) } else { Err(node.must_be("a duration such as 1m30s")) }
}

/// Permissions: octal after `0` or `0o`, and otherwise a decimal number, as YAML reads them.
pub(super) fn mode(node: &Node) -> KeyResult<u32> {
    let text = node.text()?;
    let mode = match text.strip_prefix("0o") {
        Some(octal) => u32::from_str_radix(octal, 8),
        None if text.starts_with('0') => u32::from_str_radix(text, 8),
        None => text.parse(),
    };
    mode.ok().filter(|mode| *mode <= 0o7777).ok_or_else(|| node.must_be("permissions such as 0440"))
}
