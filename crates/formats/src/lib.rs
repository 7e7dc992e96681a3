//! Reads the files that users write, into the types of `capstan_model` and `capstan_types`.
//!
//! Nothing here does IO. The CLI, the API and the node call the same readers, so a file has one meaning.

pub mod manifest;
pub mod spec;
pub mod text_file;
pub mod yaml;
