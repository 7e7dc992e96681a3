//! Reads from a certificate when it expires, and what names it at its CA. The TLS library shows neither.

use std::iter;

use capstan_client::spin_cycle::UtcTime;
use capstan_model::time::Timestamp;
use rustls::pki_types::CertificateDer;

/// The object identifier 2.5.29.35.
const AUTHORITY_KEY_IDENTIFIER: [u8; 3] = [0x55, 0x1d, 0x23];
/// Tags of DER.
const SEQUENCE: u8 = 0x30;
const VERSION: u8 = 0xa0;
const EXTENSIONS: u8 = 0xa3;
const KEY_IDENTIFIER: u8 = 0x80;
const SHORT_TIME: u8 = 0x17;
const LONG_TIME: u8 = 0x18;

/// An element of DER.
struct Element<'a> {
    tag: u8,
    content: &'a [u8],
}

/// The time after which clients refuse the certificate; `None` if it is malformed.
pub(crate) fn of(certificate: &CertificateDer<'_>) -> Option<Timestamp> {
    // It follows the serial number, the algorithm of the signature, and the issuer.
    let mut validity = fields(certificate)?.nth(3).filter(|field| field.tag == SEQUENCE)?.content;
    let _not_before = next(&mut validity)?;
    let not_after = next(&mut validity)?;
    time(&not_after)
}

/// Returns the certificate's authority key identifier and its serial number, which name it at its CA (RFC 9773, 4.1).
/// `None` if it is malformed, or lacks that extension.
pub(crate) fn identifier<'a>(certificate: &'a CertificateDer<'_>) -> Option<[&'a [u8]; 2]> {
    let mut fields = fields(certificate)?;
    let serial = fields.next()?.content;
    let mut extensions_field = fields.find(|field| field.tag == EXTENSIONS)?.content;
    let mut extensions = sequence(&mut extensions_field)?;
    loop {
        let mut extension = sequence(&mut extensions)?;
        let object_id = next(&mut extension)?.content;
        if object_id == AUTHORITY_KEY_IDENTIFIER {
            // The value comes last, after the optional flag `critical`.
            let mut value = iter::from_fn(|| next(&mut extension)).last()?.content;
            let mut value_fields = sequence(&mut value)?;
            let key = next(&mut value_fields).filter(|key| key.tag == KEY_IDENTIFIER)?;
            return Some([key.content, serial]);
        }
    }
}

/// The fields of `TBSCertificate` (RFC 5280, 4.1), from the serial number on.
fn fields(mut certificate: &[u8]) -> Option<impl Iterator<Item = Element<'_>>> {
    let mut signed = sequence(&mut sequence(&mut certificate)?)?;
    Some(iter::from_fn(move || next(&mut signed)).skip_while(|field| field.tag == VERSION))
}

/// Parses the next DER element (tag, length, content), and advances `rest` past it. `None` if it is malformed.
fn next<'a>(rest: &mut &'a [u8]) -> Option<Element<'a>> {
    let (tag, remaining) = rest.split_first()?;
    let (length_byte, remaining) = remaining.split_first()?;
    let (len, remaining) = match *length_byte {
        short @ ..0x80 => (usize::from(short), remaining),
        long => {
            // The long form: the low seven bits count the big-endian bytes of the length that follow.
            let digit_count = usize::from(long & 0x7f);
            if digit_count > 4 {
                return None;
            }
            let (digits, remaining) = remaining.split_at_checked(digit_count)?;
            (digits.iter().fold(0, |len, digit| (len << 8) | usize::from(*digit)), remaining)
        }
    };
    let (content, remaining) = remaining.split_at_checked(len)?;
    *rest = remaining;
    Some(Element { tag: *tag, content })
}

/// Takes the next element, and returns its own elements.
fn sequence<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    next(rest).filter(|element| element.tag == SEQUENCE).map(|element| element.content)
}

/// Reads `YYMMDDHHMMSSZ`, or the same with four digits for the year.
fn time(element: &Element<'_>) -> Option<Timestamp> {
    let text = str::from_utf8(element.content).ok()?;
    let (year, rest) = match element.tag {
        SHORT_TIME => {
            let (year, rest) = text.split_at_checked(2)?;
            // Certificates of the last century use the years from 50 on.
            let century = if year < "50" { "20" } else { "19" };
            (format!("{century}{year}"), rest)
        }
        LONG_TIME => text.split_at_checked(4).map(|(year, rest)| (year.to_owned(), rest))?,
        _ => return None,
    };
    let digit_pair = |index: usize| rest.get(2 * index..2 * index + 2);
    let month = digit_pair(0)?;
    let day = digit_pair(1)?;
    let hour = digit_pair(2)?;
    let minute = digit_pair(3)?;
    let second = digit_pair(4)?;
    let moment = UtcTime::parse(&format!("{year}-{month}-{day}T{hour}:{minute}:{second}Z"))?;
    // A time beyond the year 2554 is as good as the last one.
    Some(Timestamp(u64::try_from(moment.unix_nanos().max(0)).unwrap_or(u64::MAX)))
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    use super::*;

    #[test]
    fn the_end_of_a_certificate_is_read() {
        let key = KeyPair::generate().unwrap();
        // From 2050 on, certificates write the year with four digits.
        for (year, expected) in [(2027, "2027-03-09T00:00:00Z"), (2051, "2051-03-09T00:00:00Z")] {
            let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
            params.not_after = date_time_ymd(year, 3, 9);
            let certificate = params.self_signed(&key).unwrap();
            let expires_at = of(certificate.der()).unwrap();
            assert_eq!(UtcTime::from_unix_nanos(expires_at.0).to_string(), expected);
            for len in [0, 1, 5, 100] {
                assert_eq!(of(&CertificateDer::from(&certificate.der()[..len])), None, "{len} bytes");
            }
        }
    }
}
