//! Building a chain, and refusing to build one.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
};

use bytes::Bytes;
use capstan_model::requests::{
    build::{
        chain::{ChainParts, JobPlace, JobSpec, SequencePlace, SequenceSpec, ValidChain},
        graph::CreateCall,
    },
    json::{JsonMap, JsonText},
};
use proptest::{collection::vec, prelude::*, sample::Index};

use crate::workflow_common::build;

const SPECS: &str = "
sequences:
  R:
    request: true
    nodes:
      a: {category: job, type: set/k=1, sets: [{arg: k}]}
      b: {category: job, type: set/k=2, sets: [{arg: k}], deps: [a]}
      c: {category: job, type: set/l=3, sets: [{arg: l, as: m}]}
      d: {category: sequence, type: S, args: [{expected: x, given: k}], sets: [{arg: y}], deps: [b]}
      e: {category: job, type: ok, args: [{expected: k}, {expected: m}, {expected: y}], deps: [c, d]}
      f: {category: job, type: ok, args: [{expected: k}], deps: [a]}
  S:
    args: {required: [{name: x}]}
    nodes:
      g: {category: job, type: ok, args: [{expected: x}]}
      h: {category: job, type: set/y=4, sets: [{arg: y}]}
";

/// A chain without its ids. Names are unique here.
fn shape(chain: &ValidChain) -> BTreeSet<(String, String, Vec<String>)> {
    let describe = |spec: &JobSpec| {
        let mut after: Vec<String> =
            spec.successors.iter().map(|next| chain.job(*next).name.to_string()).collect();
        after.sort();
        (spec.name.to_string(), format!("{:?}", spec.args), after)
    };
    chain.jobs().iter().map(describe).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    /// The graph does not depend on the order in which job types respond.
    #[test]
    fn answers_may_come_in_any_order(picks in vec(any::<Index>(), 40)) {
        let specs = Arc::new(capstan_formats::spec::load([("specs.yaml", SPECS)]).unwrap());
        let first = shape(&build(&specs, "R", &JsonMap::new(), |calls| calls.drain(..).collect()).unwrap().chain);
        let mut picks = picks.into_iter();
        let one_at_random = |calls: &mut VecDeque<CreateCall>| -> Vec<CreateCall> {
            let pick = picks.next().expect("fewer calls than picks");
            calls.remove(pick.index(calls.len())).into_iter().collect()
        };
        let other = shape(&build(&specs, "R", &JsonMap::new(), one_at_random).unwrap().chain);
        prop_assert_eq!(first, other);
    }
}

/// The error names the reason for which parts are not a chain.
#[test]
fn parts_that_are_no_chain_are_refused() {
    let job = |id: &str, sequence, successors: &[u32]| JobSpec {
        id: id.parse().unwrap(),
        name: "job".into(),
        job_type: "noop".into(),
        args: JsonMap::new(),
        bytes: Bytes::new(),
        retry: 0,
        retry_wait: None,
        idempotent: false,
        sequence: SequencePlace(sequence),
        successors: successors.iter().copied().map(JobPlace).collect(),
    };
    let sequence = |begin, parent: Option<u32>| SequenceSpec {
        begin: JobPlace(begin),
        parent: parent.map(SequencePlace),
        retry: 0,
        retry_wait: None,
    };
    let one = vec![sequence(0, None)];
    let cases = [
        (vec![], one.clone(), "the chain has 0 jobs"),
        (vec![job("b000", 0, &[1]), job("a000", 0, &[])], one.clone(), "out of order"),
        (vec![job("a000", 0, &[1]), job("a000", 0, &[])], one.clone(), "occurs twice"),
        (vec![job("a000", 0, &[2]), job("b000", 0, &[])], one.clone(), "impossible successor"),
        (vec![job("a000", 0, &[1, 1]), job("b000", 0, &[])], one.clone(), "impossible successor"),
        (vec![job("a000", 0, &[]), job("b000", 0, &[])], one.clone(), "2 and 2"),
        (
            vec![job("a000", 0, &[3]), job("b000", 0, &[2]), job("c000", 0, &[1, 3]), job("d000", 0, &[])],
            one.clone(),
            "cycle",
        ),
        (vec![job("a000", 1, &[])], one, "sequences"),
        (vec![job("a000", 0, &[])], vec![], "sequences"),
        (vec![job("a000", 0, &[])], vec![sequence(0, Some(0))], "sequences"),
        (vec![job("a000", 0, &[])], vec![sequence(0, None), sequence(0, Some(0))], "sequences"),
    ];
    for (jobs, sequences, reason) in cases {
        let error =
            ValidChain::try_from(ChainParts { jobs, sequences, parallels: vec![] }).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
}

/// Expands a request of one node over a list of `count` numbers, and counts its jobs.
fn expanded(node: &str, count: usize) -> Result<usize, String> {
    let text = format!(
        "sequences: {{R: {{request: true, args: {{required: [{{name: l}}]}}, nodes: {{n: {node}}}}}, \
         S: {{args: {{required: [{{name: l}}]}}, nodes: {{n: {{category: job, type: ok, each: ['l:e']}}}}}}}}"
    );
    let specs = Arc::new(capstan_formats::spec::load([("specs.yaml", text)]).unwrap());
    let list = format!("[{}]", vec!["7"; count].join(","));
    let args = JsonMap::from([("l".into(), JsonText::try_from(Arc::from(list)).unwrap())]);
    build(&specs, "R", &args, |calls| calls.drain(..).collect()).map(|built| built.chain.len())
}

/// The builder refuses a request before it has too many jobs, or too many bytes in them.
#[test]
fn a_request_is_bounded_before_it_is_built() {
    let jobs = "{category: job, type: ok, each: ['l:e']}";
    assert_eq!(expanded(jobs, 9_992), Ok(10_000));
    let too_many = Err("the request would have more than 10000 jobs".to_owned());
    for count in [9_993, 1_000_000] {
        assert_eq!(expanded(jobs, count), too_many);
    }
    let sequences = "{category: sequence, type: S, args: [{expected: l}], each: ['l:e'], parallel: 3}";
    assert_eq!(expanded(sequences, 50), Ok(4 + 4 + 50 * (4 + 4 + 50)));
    assert_eq!(expanded(sequences, 100), too_many);

    // Each job gets the whole list.
    let copies = "{category: job, type: ok, each: ['l:e'], args: [{expected: all, given: l}]}";
    let size = |list: usize| list * (2 * list) / 1024;
    assert!(size(1_000) < 8 * 1024 && expanded(copies, 1_000).is_ok());
    assert!(size(3_000) > 8 * 1024);
    let too_large = "the args and bytes of the request's jobs would be more than 8388608 bytes";
    assert_eq!(expanded(copies, 3_000), Err(too_large.to_owned()));
}
