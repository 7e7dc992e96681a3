//! `schema.txt` in `model` lists exactly the fields and variants that this binary can store or send, and the released
//! ones have not changed.
//!
//! * `roots`: the types that are encoded by themselves. `trace`: derives a schema from them, with the help of `probe`.
//! * `evolution`: gives that schema the recorded versions, and finds changes that old nodes could not read.

mod evolution;
mod probe;
mod roots;
mod trace;

use std::{env, fs};

use capstan_model::machine::{schema::Schema, versions::NEWEST};

const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../crates/model/src/machine/schema/schema.txt");

/// The number of roots, fields and variants that each released version introduced, from version 1 on.
const FROZEN_COUNTS: [usize; 7] = [1190, 204, 122, 741, 489, 149, 533];
/// The newest cluster version that may not change any more.
const FROZEN: u32 = FROZEN_COUNTS.len() as u32;

#[test]
fn the_schema_has_every_field_and_variant_with_its_version() {
    let text = fs::read_to_string(PATH).unwrap();
    let recorded: Schema = text.parse().unwrap();
    let mut traced = roots::trace();
    let breaks = evolution::carry_versions_over(&recorded, &mut traced);
    assert!(breaks.is_empty(), "released nodes could not read this:\n{}", breaks.join("\n"));

    let unreleased = listed_after(FROZEN, &traced);
    assert!(
        NEWEST > FROZEN || unreleased.is_empty(),
        "add the next version to versions.rs for {unreleased:?}"
    );
    if env::var_os("UPDATE_GOLDENFILES").is_some() {
        return fs::write(PATH, traced.to_string()).unwrap();
    }
    let known = listed_after(FROZEN, &recorded);
    let new: Vec<_> = unreleased.iter().filter(|name| !known.contains(name)).collect();
    assert!(
        new.is_empty(),
        "no cluster version has {new:?}\nnext: gate them, and record the schema: see \"A stored field\" in CONTRIBUTING.md"
    );
    assert!(
        traced.to_string() == text,
        "a type has changed\nnext: UPDATE_GOLDENFILES=1 cargo test --test suite schema"
    );
}

#[test]
fn no_released_version_has_gained_or_lost_a_line() {
    let recorded: Schema = fs::read_to_string(PATH).unwrap().parse().unwrap();
    let count = |version| listed_after(version - 1, &recorded).len() - listed_after(version, &recorded).len();
    assert_eq!((1..=FROZEN).map(count).collect::<Vec<_>>(), FROZEN_COUNTS);
}

/// The names of the roots, fields and variants that came after a version.
fn listed_after(version: u32, schema: &Schema) -> Vec<String> {
    let roots = schema.roots.values().map(|root| ("roots", root));
    let others =
        schema.types.iter().flat_map(|(name, it)| it.elements.iter().map(move |element| (&**name, element)));
    let later = roots.chain(others).filter(|(_, element)| element.since > version);
    later.map(|(owner, element)| format!("{owner}.{}", element.name)).collect()
}
