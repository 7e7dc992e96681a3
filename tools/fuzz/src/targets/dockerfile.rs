//! Finds the images that the Dockerfile of a `build` step needs.

use std::collections::BTreeMap;

use capstan_os::dockerfile::Dockerfile;

use crate::{Seed, Target, Verdict};

pub(crate) const TARGET: Target = Target { name: "dockerfile", run, seeds };

fn run(input: &[u8]) -> Verdict {
    let images = Dockerfile::parse(&String::from_utf8_lossy(input)).images(&BTreeMap::new(), None);
    assert!(!images.contains_key(""));
    if images.is_empty() { Verdict::Refused } else { Verdict::Understood }
}

fn seeds() -> Vec<Seed> {
    vec![Seed::new("stages", "ARG A=a\nFROM ${A:-b} AS c\nRUN <<E\nE\nFROM \\\n $A\nCOPY --from=c / /\n")]
}
