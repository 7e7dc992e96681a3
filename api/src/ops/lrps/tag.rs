//! Modification tags on the wire: a UUID and a number.

use capstan_model::processes::lrp::tag::ModificationTag;
use capstan_types::receptor;

pub(crate) fn to_wire(tag: ModificationTag) -> receptor::ModificationTag {
    receptor::ModificationTag { epoch: uuid(tag.epoch), index: tag.index }
}

pub(crate) fn uuid(bits: u128) -> String {
    let digits = format!("{bits:032x}");
    [&digits[..8], &digits[8..12], &digits[12..16], &digits[16..20], &digits[20..]].join("-")
}
