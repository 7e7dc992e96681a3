//! The syntax of `schema.txt`.
//!
//! A line `roots`, `struct NAME` or `enum NAME` begins a section. Each indented line has a version, a name and a shape.
//! A `?` after the name marks an added field. Shapes are in prefix notation, as in `map string list u32`.

use std::{
    fmt::{self, Display, Formatter},
    str::{FromStr, SplitWhitespace},
};

use super::{Element, Scalar, Schema, Shape, TypeDefinition};

const HEADER: &str =
    "# The fields and variants that nodes store and exchange, each after its first cluster version.
# A test writes this file. CONTRIBUTING.md says how, under \"A stored field\".";

const SCALARS: [(Scalar, &str); 13] = [
    (Scalar::Unit, "unit"),
    (Scalar::Bool, "bool"),
    (Scalar::U8, "u8"),
    (Scalar::U16, "u16"),
    (Scalar::U32, "u32"),
    (Scalar::U64, "u64"),
    (Scalar::U128, "u128"),
    (Scalar::I32, "i32"),
    (Scalar::I64, "i64"),
    (Scalar::F64, "f64"),
    (Scalar::String, "string"),
    (Scalar::Bytes, "bytes"),
    (Scalar::Rest, "rest"),
];

/// A section of a schema that cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the schema has an invalid section: {0}")]
pub struct SchemaSyntaxError(String);

impl FromStr for Schema {
    type Err = SchemaSyntaxError;

    fn from_str(text: &str) -> Result<Self, SchemaSyntaxError> {
        let mut schema = Self::default();
        for section in text.split_terminator("\n\n").filter(|section| !section.starts_with('#')) {
            schema.read_section(section).ok_or_else(|| SchemaSyntaxError(section.to_owned()))?;
        }
        Ok(schema)
    }
}

impl Schema {
    /// Adds a section to the schema; `None` if its syntax is wrong.
    fn read_section(&mut self, section: &str) -> Option<()> {
        let mut lines = section.lines();
        let heading = lines.next()?;
        let elements: Vec<Element> = lines.map(read_element).collect::<Option<_>>()?;
        match heading.split_once(' ') {
            None if heading == "roots" => {
                self.roots.extend(elements.into_iter().map(|root| (root.name.clone(), root)));
            }
            Some((kind @ ("struct" | "enum"), name)) => {
                self.types.insert(name.to_owned(), TypeDefinition { is_enum: kind == "enum", elements });
            }
            _ => return None,
        }
        Some(())
    }
}

/// Parses a line such as `4 name?: option string`: the first version, the name, and the shape.
fn read_element(line: &str) -> Option<Element> {
    let mut words = line.split_whitespace();
    let since = words.next()?.parse().ok()?;
    let name = words.next()?.strip_suffix(':')?;
    let shape = read_shape(&mut words)?;
    let element =
        Element { name: name.trim_end_matches('?').to_owned(), since, is_added: name.ends_with('?'), shape };
    words.next().is_none().then_some(element)
}

/// Parses one shape in prefix notation, such as `map string list u32`; `None` if the syntax is wrong.
fn read_shape(words: &mut SplitWhitespace<'_>) -> Option<Shape> {
    let inner = |words: &mut SplitWhitespace<'_>| read_shape(words).map(Box::new);
    Some(match words.next()? {
        "option" => Shape::Option(inner(words)?),
        "list" => Shape::List(inner(words)?),
        "array" => Shape::Array(words.next()?.parse().ok()?, inner(words)?),
        "map" => Shape::Map(inner(words)?, inner(words)?),
        "tuple" => {
            let len: usize = words.next()?.parse().ok()?;
            Shape::Tuple((0..len).map(|_| read_shape(words)).collect::<Option<_>>()?)
        }
        word => match SCALARS.iter().find(|(_, name)| *name == word) {
            Some((scalar, _)) => Shape::Scalar(*scalar),
            None => Shape::Named(word.to_owned()),
        },
    })
}

impl Display for Schema {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        writeln!(f, "{HEADER}\n\nroots")?;
        for root in self.roots.values() {
            writeln!(f, "  {root}")?;
        }
        for (name, definition) in &self.types {
            writeln!(f, "\n{} {name}", if definition.is_enum { "enum" } else { "struct" })?;
            for element in &definition.elements {
                writeln!(f, "  {element}")?;
            }
        }
        Ok(())
    }
}

impl Display for Element {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let mark = if self.is_added { "?" } else { "" };
        write!(f, "{} {}{mark}: {}", self.since, self.name, self.shape)
    }
}

impl Display for Shape {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Scalar(scalar) => {
                let entry = SCALARS.iter().find(|(known, _)| known == scalar);
                let (_, name) = entry.expect("every scalar has a name");
                f.write_str(name)
            }
            Self::Option(inner) => write!(f, "option {inner}"),
            Self::List(item) => write!(f, "list {item}"),
            Self::Array(len, item) => write!(f, "array {len} {item}"),
            Self::Map(key, value) => write!(f, "map {key} {value}"),
            Self::Tuple(items) => {
                write!(f, "tuple {}", items.len())?;
                items.iter().try_for_each(|item| write!(f, " {item}"))
            }
            Self::Named(name) => f.write_str(name),
        }
    }
}
