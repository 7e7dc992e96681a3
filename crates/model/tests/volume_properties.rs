//! Random scripts about volumes, pins and fixed ports. The replica checks its invariants after each entry:
//! pinned work is on its cell, only one instance of an LRP mounts its volumes, and no cell gives a port twice.

use std::fmt::Write;

use proptest::prelude::*;

use crate::lrp_runner::Runner;

/// Each command may be refused.
fn any_command() -> impl Strategy<Value = &'static str> {
    let commands = [
        "apply LRP volumes=VOLUME healthy_for=0 instances=1",
        "apply LRP volumes=\"u,v\" healthy_for=0 instances=1 memory=1NODE",
        "apply LRP publish=\"80:80\" healthy_for=0 instances=NODE memory=1NODE",
        "apply LRP cell=NODE healthy_for=0 instances=2",
        "apply LRP healthy_for=0 instances=2",
        "update LRP instances=NODE",
        "update LRP instances=0",
        "revert LRP",
        "remove LRP",
        "task LRP volumes=VOLUME",
        "cancel LRP",
        "volume create VOLUME NODE",
        "volume move VOLUME NODE",
        "volume copy VOLUME NODE",
        "volume import VOLUME NODE",
        "volume import_new VOLUME NODE",
        "volume recover VOLUME NODE",
        "volume closed VOLUME NODE",
        "volume received VOLUME NODE",
        "volume installed VOLUME NODE",
        "volume discarded VOLUME NODE",
        "volume rm VOLUME",
        "volume removed VOLUME",
        "silent NODE.1",
        "heard NODE.1",
        "drain NODE",
        "undrain NODE",
        "cell NODE.2",
        "remove_node NODE lose_volumes=true",
        "place LRP/0 NODE.1 iNUMBER",
        "place LRP/1 NODE.1 iNUMBER",
        "converge",
        "auction again=0",
    ];
    prop_oneof![3 => prop::sample::select(commands.to_vec()), 1 => Just("settle")]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn no_order_of_commands_breaks_a_pin(
        commands in prop::collection::vec((any_command(), "[ab]", "[uv]", 1..=3_u8), 20..60),
        version in 4..=5,
    ) {
        let mut script = format!("raise {version}\ncell 1.1\ncell 2.1\ncell 3.1\nvolume create u 1\nvolume create v 1\n");
        for (number, (command, lrp, volume, node)) in (1_000..).zip(commands) {
            let command = command.replace("LRP", &lrp).replace("VOLUME", &volume).replace("NODE", &node.to_string());
            writeln!(script, "{}", command.replace("NUMBER", &number.to_string())).unwrap();
        }
        let transcript = goldenscript::generate(&mut Runner::default(), &(script + "---\n")).unwrap();
        prop_assert!(!transcript.contains("applying the command failed"), "{transcript}");
    }
}
