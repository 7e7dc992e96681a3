//! The schema of commands, rows and messages between nodes: every field and variant, with the cluster version that
//! introduced it.
//!
//! `schema.txt` is the only list of these versions. The version that a value needs follows from its bytes, so no code
//! names a field in order to gate it. A test in `node/tests/schema` compares the file with the Rust types, and refuses
//! any change to a released version. `docs/design/adr/0025-one-version-for-all-formats.md` has the reasons.

mod requirement;
mod text;

use std::{collections::BTreeMap, sync::LazyLock};

use serde::Serialize;

pub use self::{
    requirement::{Requirement, SchemaMismatch},
    text::SchemaSyntaxError,
};
use super::{encoding, rows::Table, versions};

/// The schema of this binary.
pub static SCHEMA: LazyLock<Schema> =
    LazyLock::new(|| include_str!("schema.txt").parse().expect("a test reads schema.txt"));

/// The types that nodes store or exchange.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Schema {
    /// By the names of the [`Root`]s.
    pub roots: BTreeMap<String, Element>,
    /// The names are only labels. No encoding has them.
    pub types: BTreeMap<String, TypeDefinition>,
}

/// A kind of value that is encoded by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
pub enum Root {
    Entry,
    /// A command with its author.
    StoredCommand,
    Command,
    /// The part of an LRP or a task that decides which workers can run it.
    Sandbox,
    #[display("Row.{_0:?}")]
    Row(Table),
    PeerMessage,
    PeerRequest,
    PeerReply,
    /// The content of a [`Self::PeerRequest`] that the store passes on, by its number.
    #[display("CallRequest.{_0}")]
    CallRequest(u32),
    #[display("CallReply.{_0}")]
    CallReply(u32),
    GatewayFrame,
    FromWorker,
    ToWorker,
}

/// A struct or an enum.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TypeDefinition {
    pub is_enum: bool,
    /// In the order of their declaration.
    pub elements: Vec<Element>,
}

/// A field, a variant or a root.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Element {
    pub name: String,
    /// The first cluster version that has it.
    pub since: u32,
    /// Whether it is an [added field](encoding::added), which the positional encoding lacks.
    pub is_added: bool,
    pub shape: Shape,
}

/// The structure of a value, as serde sees it. Newtypes and pointers have the shape of their content.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Shape {
    Scalar(Scalar),
    Option(Box<Shape>),
    List(Box<Shape>),
    Array(usize, Box<Shape>),
    Tuple(Vec<Shape>),
    Map(Box<Shape>, Box<Shape>),
    /// A key of [`Schema::types`].
    Named(String),
}

/// A value without parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scalar {
    Unit,
    Bool,
    U8,
    U16,
    U32,
    U64,
    U128,
    I32,
    I64,
    F64,
    String,
    Bytes,
    /// All bytes up to the end of the message.
    Rest,
}

/// The cluster version that a value needs. One that the schema does not describe needs the newest.
pub(crate) fn since<V: Serialize>(root: Root, value: &V) -> u32 {
    let requirement = SCHEMA.requirement(root, &encoding::encode(value));
    requirement.map_or(versions::NEWEST, |requirement| requirement.version)
}
