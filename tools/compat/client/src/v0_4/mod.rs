//! What 0.4.0 added. Its new types are `#[non_exhaustive]`, so callers use constructors and fields instead of
//! struct literals, and end each match with a wildcard.

pub mod calls;
pub mod enums;
pub mod fields;
pub mod functions;
pub mod methods;

use capstan_client::Extended;

/// Stands for an argument of type `&Extended<T>`. A plain reference would also coerce to `&T`, and so hide a
/// change of the parameter.
fn extended<T: 'static, R: Into<&'static Extended<T>>>() -> R {
    crate::any()
}
