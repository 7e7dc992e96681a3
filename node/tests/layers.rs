//! Keeps the layers of this crate apart.

use std::{fs, path::Path};

use capstan_testing::imports::Imports;

const CRATE: &str = env!("CARGO_MANIFEST_DIR");
/// Lowest first.
const LAYERS: [&[&str]; 8] =
    [&["os"], &["config"], &["net"], &["work"], &["actors"], &["rpc"], &["server"], &["commands"]];

#[test]
fn modules_use_only_lower_layers() {
    let upward = Imports::of_crate(CRATE).upward(&LAYERS);
    assert!(upward.is_empty(), "move the shared code down: {upward:#?}");
    let entries = fs::read_dir(Path::new(CRATE).join("src")).unwrap().count();
    assert_eq!(entries, LAYERS.len() + 2, "only lib.rs and main.rs are outside the layers");
}

/// These layers are collections of components. Each of the others is one component, whose files may use each other.
#[test]
fn components_form_no_cycles() {
    let imports = Imports::of_crate(CRATE);
    for layer in ["os", "net", "work", "rpc", "commands"] {
        let cycles = imports.cycles_in(layer);
        assert!(cycles.is_empty(), "{cycles:#?}");
    }
}
