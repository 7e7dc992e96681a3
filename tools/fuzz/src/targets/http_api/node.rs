//! A cluster of one node in memory, with the HTTP API.

use std::sync::{Arc, LazyLock};

use capstan_api::{Api, ApiParts};
use capstan_model::requests::spec::Specs;
use capstan_testing::{
    VolatileDisk,
    alone::{self, FixedEntropy, VirtualClock},
    api::{self, FixedSpecs},
};

const SPECS: &str = "
sequences:
  one: {request: true, nodes: {nothing: {category: job, type: noop}}}
  sleeper:
    request: true
    args:
      required: [{name: ms, desc: milliseconds to sleep}]
      optional: [{name: note, desc: free text, default: none}]
      static: [{name: kind, default: value}]
    nodes:
      first: {category: job, type: noop}
      nap: {category: job, type: sleep, args: [{expected: duration, given: ms}], deps: [first], retry: 1}
  expanded:
    request: true
    args: {required: [{name: l}]}
    nodes: {p: {category: sequence, type: part, each: ['l:x'], parallel: 1}}
  part: {args: {required: [{name: x}]}, nodes: {nothing: {category: job, type: noop}}}
";

pub(super) struct Node {
    pub(super) api: Api,
}

impl Node {
    /// Starts the node and waits until it serves.
    pub(super) async fn start() -> Self {
        static LOADED: LazyLock<Arc<Specs>> = LazyLock::new(|| {
            Arc::new(capstan_formats::spec::load([("specs.yaml", SPECS)]).expect("these specs are valid"))
        });
        let clock = Arc::new(VirtualClock::default());
        let disk = Arc::new(VolatileDisk::default());
        let cluster = alone::start(disk, Arc::clone(&clock) as _, &["noop", "sleep"]).await;
        let workflows = Arc::new(FixedSpecs(Arc::clone(&LOADED)));
        let parts = api::parts(&cluster, clock, Arc::new(FixedEntropy::default()));
        Self { api: Api::new(ApiParts { workflows, ..parts }) }
    }
}
