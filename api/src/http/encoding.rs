//! The encoding of bodies: gzip or none.

use std::io::Read;

use bytes::Bytes;
use flate2::read::MultiGzDecoder;
use http::{HeaderMap, header::CONTENT_ENCODING};

use crate::http::{error::InputError, quote::excerpt};

/// The content encoding of a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Encoding {
    Identity,
    Gzip,
}

impl Encoding {
    /// # Errors
    /// [`InputError::UnsupportedEncoding`] for anything but gzip.
    pub(crate) fn of(headers: &HeaderMap) -> Result<Self, InputError> {
        let lines: Vec<_> = headers
            .get_all(CONTENT_ENCODING)
            .iter()
            .map(|line| String::from_utf8_lossy(line.as_bytes()))
            .collect();
        let sent = lines.join(",").to_ascii_lowercase();
        let names = sent.split(',').map(str::trim).filter(|name| !matches!(*name, "" | "identity"));
        match names.collect::<Vec<_>>()[..] {
            [] => Ok(Self::Identity),
            ["gzip" | "x-gzip"] => Ok(Self::Gzip),
            _ => Err(InputError::UnsupportedEncoding { sent: excerpt(&sent) }),
        }
    }

    /// Decompresses a body of at most `bytes_max` bytes.
    ///
    /// # Errors
    /// [`InputError::BodyTooLarge`] as soon as the body exceeds the bound, [`InputError::Body`] when it is
    /// damaged.
    pub(crate) fn unpack(self, body: Bytes, bytes_max: usize) -> Result<Bytes, InputError> {
        if self == Self::Identity || body.is_empty() {
            return Ok(body);
        }
        let mut unpacked = Vec::new();
        let one_more = u64::try_from(bytes_max).unwrap_or(u64::MAX).saturating_add(1);
        MultiGzDecoder::new(&*body).take(one_more).read_to_end(&mut unpacked).map_err(|error| {
            InputError::Body {
                reason: format!("the body is not the gzip that header Content-Encoding declares: {error}"),
            }
        })?;
        if unpacked.len() > bytes_max {
            return Err(InputError::BodyTooLarge { bytes_max });
        }
        Ok(unpacked.into())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::{Compression, write::GzEncoder};
    use http::HeaderValue;

    use super::*;

    fn packed(text: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
        encoder.write_all(text).unwrap();
        encoder.finish().unwrap()
    }

    fn unpacked(body: Vec<u8>) -> Result<Bytes, InputError> {
        Encoding::Gzip.unpack(body.into(), 10)
    }

    #[test]
    fn encodings_are_gzip_or_none() {
        let of = |lines: &[&'static str]| {
            let line = |line: &&'static str| (CONTENT_ENCODING, HeaderValue::from_static(line));
            Encoding::of(&lines.iter().map(line).collect()).ok()
        };
        for lines in [&[][..], &[""], &["identity"]] {
            assert_eq!(of(lines), Some(Encoding::Identity), "{lines:?}");
        }
        for lines in [&["gzip"][..], &["GZip"], &["x-gzip"], &["identity, gzip"]] {
            assert_eq!(of(lines), Some(Encoding::Gzip), "{lines:?}");
        }
        for lines in [&["br"][..], &["deflate"], &["zstd"], &["gzip, gzip"], &["gzipped"]] {
            assert_eq!(of(lines), None, "{lines:?}");
        }
    }

    #[test]
    fn a_body_is_unpacked_up_to_its_bound() {
        assert_eq!(unpacked(packed(b"0123456789")).unwrap(), "0123456789");
        assert_eq!(unpacked([packed(b"01234"), packed(b"56789")].concat()).unwrap(), "0123456789");
        assert_eq!(unpacked(vec![]).unwrap(), "");
        for text in [&b"0123456789a"[..], &[0; 10_000_000]] {
            assert!(matches!(unpacked(packed(text)), Err(InputError::BodyTooLarge { bytes_max: 10 })));
        }
    }

    #[test]
    fn a_body_that_is_not_gzip_is_refused() {
        let whole = packed(b"0123456789");
        let cut = whole[..whole.len() - 1].to_vec();
        let mut changed = whole.clone();
        *changed.last_mut().unwrap() ^= 1;
        for body in [b"hello".to_vec(), cut, changed, [&whole[..], b"hello"].concat()] {
            assert!(matches!(unpacked(body.clone()), Err(InputError::Body { .. })), "{body:?}");
        }
    }
}
