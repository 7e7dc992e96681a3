//! The file `catches.ron`: the planted bugs that the tests catch, each with a seed and the invariant that it breaks.

use std::{collections::BTreeMap, fs};

use anyhow::Context;

use super::hunt::Hunted;
use crate::plan::{Area, AreaSeed};

const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/catches.ron");
const HEADER: &str =
    "// Each planted bug of the tests, with an area, a seed and the invariant that it violates first.
// `script/sim mutants --only NAME --record` writes a line, and `script/sim mutants --refresh` all.";

/// The seed and the invariant of each bug, by name.
pub fn read() -> anyhow::Result<BTreeMap<String, (AreaSeed, String)>> {
    let text = fs::read_to_string(PATH).with_context(|| format!("read {PATH}"))?;
    let lines: BTreeMap<String, (Area, u64, String)> =
        ron::from_str(&text).with_context(|| format!("parse {PATH}"))?;
    let catch = |(name, (area, seed, invariant))| (name, (AreaSeed { area, seed }, invariant));
    Ok(lines.into_iter().map(catch).collect())
}

/// Stores the first catch of each bug.
pub fn record(hunted: &[Hunted]) -> anyhow::Result<()> {
    let mut all = read()?;
    for Hunted { name, catches, .. } in hunted {
        if let Some(first) = catches.first() {
            all.insert((*name).to_owned(), (first.seed, first.invariant.clone()));
        }
    }
    let mut lines = String::new();
    for (name, (AreaSeed { area, seed }, invariant)) in all {
        lines += &format!("    {name:?}: ({area:?}, {seed}, {invariant:?}),\n");
    }
    fs::write(PATH, format!("{HEADER}\n{{\n{lines}}}\n")).with_context(|| format!("write {PATH}"))
}
