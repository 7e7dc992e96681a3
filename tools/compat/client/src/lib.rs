//! A program written for `capstan-client` 0.3.0, which must compile with every later version. It is never run.
//! The modules [`v0_4`] and [`v0_5`] use what those releases added. Each later release gets such a module.
//!
//! **Never change the existing modules.** If they stop compiling, so do the programs of users. Change the client
//! in another way:
//!
//! | instead of | add |
//! |---|---|
//! | another parameter or result of a method | a new method |
//! | a new field in an argument | a new `#[non_exhaustive]` type, and a new method that takes it |
//! | a new variant, or a new field in a variant | a new `#[non_exhaustive]` type, in a new response field or method |
//!
//! Structs that appear only in responses may gain fields, and `#[non_exhaustive]` types such as `CallError`
//! may gain fields or variants.

#![allow(deprecated, reason = "a later version may deprecate what this program uses")]

pub mod arguments;
pub mod calls;
pub mod enums;
pub mod methods;
pub mod v0_4;
pub mod v0_5;
pub mod workloads;

use capstan_client::CallError;

/// Stands for a value of type `T`.
fn any<T>() -> T {
    unreachable!("this program is only compiled")
}

/// Checks the type of a value.
fn is<T>(_: T) {}

/// Checks the result type of an API call, and that `tokio::spawn` can move the call to another thread.
fn returns<T>(_: impl Future<Output = Result<T, CallError>> + Send) {}
