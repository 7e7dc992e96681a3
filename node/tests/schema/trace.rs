//! Derives a schema from Rust types: a depth-first search that probes every path, and each named type once.

use std::collections::BTreeMap;

use capstan_model::machine::schema::{Element, Root, Schema, Shape, TypeDefinition};
use serde::de::DeserializeOwned;

use super::{
    FROZEN,
    probe::{self, Expectation, ProbeFn},
};

/// A tuple of so many equal parts is written as an array.
const ARRAY_LEN_MIN: usize = 4;

/// Collects types by their full Rust paths. Everything gets the first version after the released ones.
#[derive(Default)]
pub(super) struct Tracer {
    schema: Schema,
}

impl Tracer {
    pub(super) fn add<T: DeserializeOwned>(&mut self, root: Root) {
        let element = self.element(probe::expected::<T>, &[], root.to_string());
        assert!(self.schema.roots.insert(root.to_string(), element).is_none(), "{root} is listed twice");
    }

    fn element(&mut self, probe: ProbeFn, path: &[usize], name: String) -> Element {
        let shape =
            self.shape(probe, path).unwrap_or_else(|| panic!("{name} refuses a sample value of `probe.rs`"));
        Element { name, since: FROZEN + 1, is_added: probe(path, false).is_none(), shape }
    }

    fn shape(&mut self, probe: ProbeFn, path: &[usize]) -> Option<Shape> {
        let mut part = |number| self.shape(probe, &[path, &[number]].concat());
        Some(match probe(path, true)? {
            Expectation::Scalar(scalar) => Shape::Scalar(scalar),
            Expectation::Option => Shape::Option(Box::new(part(0)?)),
            Expectation::List => Shape::List(Box::new(part(0)?)),
            Expectation::Map => Shape::Map(Box::new(part(0)?), Box::new(part(1)?)),
            Expectation::Tuple(len) => {
                let items: Vec<Shape> = (0..len).map(part).collect::<Option<_>>()?;
                let is_array = len >= ARRAY_LEN_MIN && items.iter().all(|item| *item == items[0]);
                if is_array { Shape::Array(len, Box::new(items[0].clone())) } else { Shape::Tuple(items) }
            }
            Expectation::Struct { name, fields } => self.define(probe, path, name, false, owned(fields)),
            Expectation::Enum { name, variants: [] } => {
                let numbers = (0..).take_while(|number| probe(&[path, &[*number]].concat(), true).is_some());
                self.define(probe, path, name, true, numbers.map(|number| number.to_string()).collect())
            }
            Expectation::Enum { name, variants } => self.define(probe, path, name, true, owned(variants)),
        })
    }

    fn define(
        &mut self,
        probe: ProbeFn,
        path: &[usize],
        name: String,
        is_enum: bool,
        names: Vec<String>,
    ) -> Shape {
        if !self.schema.types.contains_key(&name) {
            // It may contain itself.
            self.schema.types.insert(name.clone(), TypeDefinition { is_enum, elements: Vec::new() });
            for (number, element) in names.into_iter().enumerate() {
                let element = self.element(probe, &[path, &[number]].concat(), element);
                self.schema.types.get_mut(&name).unwrap().elements.push(element);
            }
        }
        Shape::Named(name)
    }

    /// Returns the schema. Each name has only as much of its path as makes it unique.
    pub(super) fn finish(self) -> Schema {
        let Schema { mut roots, mut types } = self.schema;
        let labels = labels(&types.keys().map(String::as_str).collect::<Vec<_>>());
        let elements = types.values_mut().flat_map(|definition| &mut definition.elements);
        for element in roots.values_mut().chain(elements) {
            rename(&mut element.shape, &labels);
        }
        let types = types.into_iter().map(|(name, definition)| (labels[&name].clone(), definition)).collect();
        Schema { roots, types }
    }
}

fn owned(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

fn labels(names: &[&str]) -> BTreeMap<String, String> {
    let mut labels = BTreeMap::new();
    let mut left = names.to_vec();
    let mut segments = 0;
    while !left.is_empty() {
        segments += 1;
        let mut by_label = BTreeMap::<String, Vec<&str>>::new();
        for name in left.drain(..) {
            by_label.entry(shortened(name, segments)).or_default().push(name);
        }
        for (label, names) in by_label {
            match names[..] {
                [name] => drop(labels.insert(name.to_owned(), label)),
                _ => left.extend(names),
            }
        }
    }
    labels
}

/// A type name without whitespace, and with only the last segments of each path in it.
fn shortened(name: &str, segments: usize) -> String {
    let name = name.replace(' ', "");
    let paths = name.split_inclusive(['<', '>', ',', '(', ')', '[', ']', ';']).map(|path| {
        let all: Vec<&str> = path.split("::").collect();
        all[all.len().saturating_sub(segments)..].join("::")
    });
    paths.collect()
}

fn rename(shape: &mut Shape, labels: &BTreeMap<String, String>) {
    match shape {
        Shape::Scalar(_) => {}
        Shape::Option(part) | Shape::List(part) | Shape::Array(_, part) => rename(part, labels),
        Shape::Map(key, value) => {
            rename(key, labels);
            rename(value, labels);
        }
        Shape::Tuple(items) => {
            for item in items {
                rename(item, labels);
            }
        }
        Shape::Named(name) => *name = labels[name].clone(),
    }
}
