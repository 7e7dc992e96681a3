//! Each planted bug has its place in the code.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use capstan_sim_tests::mutants::{self, Mutant};

/// The crates with planted bugs, beside the simulator.
const CRATES: [&str; 6] = ["crates/model", "raft-store", "api", "node", "crates/backup", "crates/compose"];

fn sources(directory: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(directory).expect("the folder is there") {
        let path = entry.expect("the folder can be read").path();
        if path.is_dir() {
            sources(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
}

/// The files that pass the name of each bug to this macro or function.
fn places(call: &str) -> BTreeMap<String, Vec<PathBuf>> {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut files = Vec::new();
    sources(&here.join("src"), &mut files);
    for name in &CRATES {
        sources(&here.join("..").join(name).join("src"), &mut files);
    }
    sources(&here.join("../crates/model/tests"), &mut files);
    let mut places = BTreeMap::<_, Vec<_>>::new();
    for file in files {
        let text = fs::read_to_string(&file).expect("sources are text");
        let code: String = text.lines().map(str::trim_start).filter(|line| !line.starts_with("//")).collect();
        for rest in code.split(&format!("{call}(\"")).skip(1) {
            let name = rest.split('"').next().expect("a string has an end");
            places.entry(name.to_owned()).or_default().push(file.clone());
        }
    }
    places
}

#[test]
fn every_bug_has_one_place_and_every_place_a_bug() {
    let places = places("mutant!");
    for mutant in mutants::all() {
        let found = places.get(mutant.name).map_or(&[][..], Vec::as_slice);
        assert_eq!(found.len(), 1, "{} is planted at {found:?}", mutant.name);
    }
    let unknown: Vec<_> = places.keys().filter(|name| mutants::find(name).is_err()).collect();
    assert_eq!(unknown, Vec::<&String>::new(), "these are planted and not in the table");
}

#[test]
fn every_masked_bug_has_a_direct_test() {
    let masked: BTreeSet<&str> = mutants::all().filter(Mutant::is_masked).map(|mutant| mutant.name).collect();
    let tested = places("assert_caught");
    assert_eq!(tested.keys().map(String::as_str).collect::<BTreeSet<_>>(), masked);
}

#[test]
fn the_list_of_promises_names_files_and_bugs_that_exist() {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    let cells = include_str!("../../PROMISES.md").lines().flat_map(|row| row.split('|').skip(2));
    let names: Vec<&str> =
        cells.filter_map(|cell| cell.trim().strip_prefix('`')?.strip_suffix('`')).collect();
    assert!(names.len() > 100, "{names:?}");
    for name in names {
        let is_file = ["src", ".."].iter().any(|base| here.join(base).join(name).exists());
        assert!(is_file || mutants::find(name).is_ok(), "PROMISES.md names {name}");
    }
}
