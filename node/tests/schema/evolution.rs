//! Compares today's types with the recorded ones. Types correspond by their places below the roots, so a Rust type can
//! be renamed or moved.

use std::collections::BTreeSet;

use capstan_model::machine::schema::{Element, Root, Schema, Shape};

use super::FROZEN;

/// Gives the released parts of `traced` their versions. Returns the changes that released nodes could not read.
pub(super) fn carry_versions_over(recorded: &Schema, traced: &mut Schema) -> Vec<String> {
    let mut comparison = Comparison { recorded, traced, compared: BTreeSet::new(), breaks: Vec::new() };
    for old in recorded.roots.values().filter(|root| root.since <= FROZEN) {
        let Some(new) = comparison.traced.roots.get_mut(&old.name) else {
            comparison.breaks.push(format!("{} is gone", old.name));
            continue;
        };
        new.since = old.since;
        let new = new.clone();
        // A sandbox is always an added field.
        comparison.compare_elements("roots", old, &new, old.name == Root::Sandbox.to_string());
    }
    comparison.breaks
}

struct Comparison<'a> {
    recorded: &'a Schema,
    traced: &'a mut Schema,
    /// The old and the new name of a type, and whether it was below an added field.
    compared: BTreeSet<(String, String, bool)>,
    breaks: Vec<String>,
}

impl Comparison<'_> {
    /// `is_tagged`: the element is below an added field, so it is never positional.
    fn compare_elements(&mut self, owner: &str, old: &Element, new: &Element, is_tagged: bool) {
        if old.is_added != new.is_added
            || !self.have_same_shape(&old.shape, &new.shape, is_tagged || old.is_added)
        {
            self.breaks.push(format!("{owner}.{} has another type", old.name));
        }
    }

    fn have_same_shape(&mut self, old: &Shape, new: &Shape, is_tagged: bool) -> bool {
        let mut same = |old, new| self.have_same_shape(old, new, is_tagged);
        match (old, new) {
            (Shape::Scalar(old), Shape::Scalar(new)) => old == new,
            (Shape::Option(old), Shape::Option(new)) | (Shape::List(old), Shape::List(new)) => same(old, new),
            (Shape::Array(old_len, old), Shape::Array(new_len, new)) => old_len == new_len && same(old, new),
            (Shape::Map(old_key, old), Shape::Map(new_key, new)) => same(old_key, new_key) && same(old, new),
            (Shape::Tuple(old), Shape::Tuple(new)) => {
                old.len() == new.len() && old.iter().zip(new).all(|(old, new)| same(old, new))
            }
            (Shape::Named(old), Shape::Named(new)) => {
                if self.compared.insert((old.clone(), new.clone(), is_tagged)) {
                    self.compare_types(old, new, is_tagged);
                }
                self.recorded.types[old].is_enum == self.traced.types[new].is_enum
            }
            _ => false,
        }
    }

    fn compare_types(&mut self, old_name: &str, name: &str, is_tagged: bool) {
        let old_type = &self.recorded.types[old_name];
        let mut released = old_type.elements.iter().filter(|element| element.since <= FROZEN).peekable();
        for (number, new) in self.traced.types[name].elements.clone().iter().enumerate() {
            if let Some(old) = released.next_if(|old| old.name == new.name) {
                let since = &mut self.traced.types.get_mut(name).unwrap().elements[number].since;
                *since = old.since.min(*since);
                self.compare_elements(name, old, new, is_tagged);
            } else if old_type.is_enum && released.peek().is_some() {
                self.breaks.push(format!("{name}.{} must follow the released variants", new.name));
            } else if !old_type.is_enum && !new.is_added && !is_tagged {
                self.breaks.push(format!("{name}.{} must be an added field", new.name));
            }
        }
        self.breaks
            .extend(released.next().map(|old| format!("{name}.{} was removed, renamed or moved", old.name)));
    }
}

#[test]
fn a_released_type_may_only_gain_added_fields_and_last_variants() {
    let recorded = "roots\n1 Command: E\n\nenum E\n1 A: list S\n2 B: unit\n\nstruct S\n1 x: u8\n4 t?: T\n\nstruct T\n4 y: u8\n";
    let breaks_after = |from: &str, to: &str| {
        let mut traced = recorded.replace(from, to).parse().unwrap();
        carry_versions_over(&recorded.parse().unwrap(), &mut traced).join("; ")
    };
    let cases = [
        (" S\n", " Renamed\n", ""),
        ("2 B: unit", "2 B: unit\n9 C: unit", ""),
        ("1 x: u8", "9 w?: u8\n1 x: u8", ""),
        ("4 y: u8", "4 y: u8\n9 z: u8", ""),
        ("2 B: unit", "9 C: unit\n2 B: unit", "E.C must follow the released variants"),
        ("1 x: u8", "1 x: u8\n9 w: u8", "S.w must be an added field"),
        ("1 x: u8", "1 x: u16", "S.x has another type"),
        ("list S", "option S", "E.A has another type"),
        ("4 t?", "4 t", "S.t has another type"),
        ("4 y", "4 z", "T.y was removed, renamed or moved"),
        ("1 Command", "1 Entry", "Command is gone"),
    ];
    for (from, to, expected) in cases {
        assert_eq!(breaks_after(from, to), expected, "{to}");
    }
}
