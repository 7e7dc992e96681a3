//! Keeps the layers of this crate apart.

use capstan_testing::imports::Imports;

/// Lowest first. `server`, `routes` and the other modules are above them.
const LAYERS: [&[&str]; 4] =
    [&["http"], &["context"], &["ops"], &["cluster", "receptor", "spin_cycle", "ui"]];

#[test]
fn modules_use_only_lower_layers() {
    let upward = Imports::of_crate(env!("CARGO_MANIFEST_DIR")).upward(&LAYERS);
    assert!(upward.is_empty(), "move the shared code to ops or below: {upward:#?}");
}
