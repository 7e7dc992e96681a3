//! Invariants of the cluster's specs.

use std::collections::BTreeMap;

use super::{SpecsId, TextHash};
use crate::machine::{invariant::Violation, state::State};

/// Counts the texts and hashes the contents again. Returns the first invariant that does not hold.
pub(crate) fn check(state: &State) -> Result<(), Violation> {
    let invariant = "versions of specs agree with their texts and their requests";
    check_store(state).map_err(|found| Violation { invariant, found })
}

/// Recomputes the use counts, hashes and sizes in the spec store, and checks that the specs of all live requests are
/// kept. Describes the first mismatch.
fn check_store(state: &State) -> Result<(), String> {
    let store = &state.specs;
    let mut uses: BTreeMap<TextHash, u32> = BTreeMap::new();
    for (number, version) in &store.versions {
        if version.number != *number {
            return Err(format!("version {} is stored under the number {number}", version.number));
        }
        for file in &version.files {
            *uses.entry(file.text).or_default() += 1;
        }
    }
    let stored_uses: BTreeMap<_, _> = store.texts.iter().map(|(hash, text)| (*hash, text.uses)).collect();
    if uses != stored_uses {
        return Err(format!("texts are used {uses:?} and counted {stored_uses:?}"));
    }

    for (hash, text) in &store.texts {
        if TextHash::of(&text.text) != *hash {
            return Err(format!("the text under {hash} has another hash"));
        }
    }
    let bytes: u64 = store.texts.values().map(|text| text.text.len() as u64).sum();
    if bytes != store.text_bytes {
        return Err(format!("{bytes} bytes of texts, counted {}", store.text_bytes));
    }

    for version in store.versions() {
        let id = SpecsId::of(store.files(version).map(|(path, text)| (&**path, &**text)));
        if id != version.id {
            return Err(format!("version {} has the content {id}, not {}", version.number, version.id));
        }
    }

    let mut needed = state.requests.iter().filter_map(|live| live.created.specs);
    let missing = needed.find(|id| store.version(*id).is_none());
    missing.map_or(Ok(()), |id| Err(format!("a live request was built from {id}, which is not kept")))
}
