//! Modification tags in the headers `ETag` and `If-Match`.

use capstan_model::processes::lrp::tag::ModificationTag;
use http::{HeaderMap, HeaderValue, header::IF_MATCH};

use crate::{http::error::lrps::LrpRefusal, ops::lrps::tag::uuid};

/// The entity tag of a modification tag: `"<epoch>/<index>"`.
pub(crate) fn etag(tag: ModificationTag) -> HeaderValue {
    let text = format!("\"{}/{}\"", uuid(tag.epoch), tag.index);
    HeaderValue::try_from(text).expect("digits, dashes and quotes are legal in a header")
}

/// Reads the condition of a write: `If-Match: "<epoch>/<index>"`. `None` without the header, and for `*`.
pub(crate) fn parse_if_match(headers: &HeaderMap) -> Result<Option<ModificationTag>, LrpRefusal> {
    let mut values = headers.get_all(IF_MATCH).iter();
    let Some(value) = values.next() else { return Ok(None) };
    let is_only_value = values.next().is_none();
    if value == "*" && is_only_value {
        return Ok(None);
    }
    let tag = if is_only_value { value.to_str().ok().and_then(parsed) } else { None };
    tag.map(Some).ok_or_else(|| {
        LrpRefusal::Request(
            "If-Match must be one entity tag, as a GET of the desired LRP shows it".to_owned(),
        )
    })
}

/// Parses an entity tag of the form `"<uuid>/<index>"`. Refuses another spelling of the UUID, and an index with a sign.
fn parsed(tag: &str) -> Option<ModificationTag> {
    let (epoch, index) = tag.strip_prefix('"')?.strip_suffix('"')?.split_once('/')?;
    let bits = u128::from_str_radix(&epoch.replace('-', ""), 16).ok()?;
    let is_canonical = uuid(bits) == epoch && !index.starts_with('+');
    if !is_canonical {
        return None;
    }
    Some(ModificationTag { epoch: bits, index: index.parse().ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn if_match(values: &[&str]) -> HeaderMap {
        values.iter().map(|value| (IF_MATCH, HeaderValue::from_str(value).unwrap())).collect()
    }

    #[test]
    fn an_entity_tag_is_read_back() {
        let tag = ModificationTag { epoch: 0x0123_4567_89ab_4def_8123_4567_89ab_cdef, index: 7 };
        assert_eq!(etag(tag), "\"01234567-89ab-4def-8123-456789abcdef/7\"");
        let sent = HeaderMap::from_iter([(IF_MATCH, etag(tag))]);
        assert_eq!(parse_if_match(&sent).unwrap(), Some(tag));
    }

    #[test]
    fn anything_else_is_refused() {
        assert_eq!(parse_if_match(&HeaderMap::new()).unwrap(), None);
        assert_eq!(parse_if_match(&if_match(&["*"])).unwrap(), None);
        let epoch = "01234567-89ab-4def-8123-456789abcdef";
        let tag = format!("\"{epoch}/7\"");
        let cases: [&[&str]; 7] = [
            &["7"],
            &["\"7\""],
            &["\"x/7\""],
            &[epoch],
            &[&format!("\"{epoch}/+7\"")],
            &[&format!("\"{epoch}/x\"")],
            &[&tag, &tag],
        ];
        for values in cases {
            assert!(parse_if_match(&if_match(values)).is_err(), "{values:?}");
        }
    }
}
