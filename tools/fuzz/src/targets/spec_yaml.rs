//! Reads request specs, and builds requests from them.

use std::{collections::BTreeMap, sync::Arc};

use capstan_model::{
    ids::JobId,
    requests::{
        build::graph::{BuildError, BuildProgress, Builder, CreateCall, CreateOutput, CreateResponse},
        json::{JsonMap, JsonText},
        outline::Outline,
        spec::{ArgKind, Sequence, Specs},
    },
};

use crate::{Seed, Target, Verdict};

pub(crate) const TARGET: Target = Target { name: "spec_yaml", run, seeds };

/// Separates the files of an input.
const END: char = '\0';
/// Requests that are built from one input.
pub(super) const BUILT_MAX: usize = 4;

/// Loads the spec files of the input twice, and checks that both results agree. Then builds the first [`BUILT_MAX`]
/// requests. Results that are ignored only check that the call does not panic.
fn run(input: &[u8]) -> Verdict {
    let Ok(text) = std::str::from_utf8(input) else { return Verdict::Refused };
    let files =
        || (0..).zip(text.split(END)).map(|(number, text): (u32, _)| (format!("{number}.yaml"), text));
    let load = || capstan_formats::spec::load(files());
    let specs = match (load(), load()) {
        (Ok(specs), Ok(again)) => {
            assert_eq!(format!("{specs:?}"), format!("{again:?}"), "the same files have two meanings");
            Arc::new(specs)
        }
        (Err(errors), Err(again)) => {
            assert_eq!(errors, again, "the same files have different findings");
            assert!(!errors.is_empty(), "specs were refused without a finding");
            for error in &errors {
                error.to_string();
            }
            return Verdict::Refused;
        }
        (first, second) => panic!("the same files are valid and invalid: {first:?}, {second:?}"),
    };

    specs.request_list();
    let requests = specs.sequences().filter(|sequence| sequence.is_request);
    for sequence in requests.take(BUILT_MAX) {
        check_order_independent(&specs, sequence);
    }
    Verdict::Understood
}

/// Builds a request twice, with the `create` calls answered in different orders. The order must not matter.
fn check_order_independent(specs: &Arc<Specs>, sequence: &Sequence) {
    let args = args(sequence);
    let in_order = build_request(specs, sequence, &args, |calls| calls);
    let reversed = build_request(specs, sequence, &args, |calls| calls.into_iter().rev().collect());
    if let (Ok(in_order), Ok(reversed)) = (&in_order, &reversed) {
        assert_eq!(in_order.args, reversed.args, "the order of answers changes the args");
        assert_eq!(
            in_order.chain.jobs().len(),
            reversed.chain.jobs().len(),
            "the order of answers changes the chain"
        );
        assert_eq!(
            Outline::of(&in_order.chain),
            Outline::of(&reversed.chain),
            "the order of answers changes the outline"
        );
    }
}

/// Builds a request with consecutive job ids. `order` decides in which order each batch of `create` calls gets its
/// responses, which echo the args.
pub(super) fn build_request(
    specs: &Arc<Specs>,
    sequence: &Sequence,
    args: &JsonMap,
    order: impl Fn(Vec<CreateCall>) -> Vec<CreateCall>,
) -> Result<capstan_model::requests::build::graph::BuiltRequest, BuildError> {
    let mut next = 0_u32;
    let next_job_id = move || {
        next += 1;
        job_id(next - 1)
    };
    let mut builder = Builder::new(Arc::clone(specs), &sequence.name, args, next_job_id).with_outline();
    let mut responses = Vec::new();
    loop {
        match builder.step(std::mem::take(&mut responses)) {
            BuildProgress::Done(built) => return Ok(*built),
            BuildProgress::Refused(error) => return Err(error),
            BuildProgress::Need(calls) => responses.extend(order(calls).into_iter().map(echo_args)),
        }
    }
}

/// Encodes a number in base 36, so that ids sort like their numbers.
fn job_id(number: u32) -> JobId {
    let digit = |place: u32| {
        let value = number / 36_u32.pow(place) % 36;
        char::from_digit(value, 36).map_or(b'0', |digit| u8::try_from(digit).unwrap_or(b'0'))
    };
    JobId([digit(3), digit(2), digit(1), digit(0)])
}

/// Responds to a `create` call. The job returns its args.
fn echo_args(call: CreateCall) -> CreateResponse {
    let output = CreateOutput { args: call.args, ..CreateOutput::default() };
    CreateResponse { job: call.job, result: Ok(output) }
}

/// Gives each arg a list, so that `each` can expand it.
fn args(sequence: &Sequence) -> JsonMap {
    let given = sequence.args.iter().filter(|arg| arg.kind != ArgKind::Static);
    let list = || JsonText::try_from(Arc::from("[1,2]")).expect("a list is JSON");
    given.map(|arg| (arg.name.clone(), list())).collect::<BTreeMap<_, _>>()
}

fn seeds() -> Vec<Seed> {
    let examples = [
        include_str!("../../../../crates/model/tests/spec_lint/specs/fetch-artifact.yaml"),
        include_str!("../../../../crates/model/tests/spec_lint/specs/pack-log-tree.yaml"),
        include_str!("../../../../examples/specs/pack-logs.yaml"),
        include_str!("../../../../crates/model/tests/spec_lint/specs/pack-many-logs.yaml"),
        include_str!("../../../../crates/model/tests/spec_lint/specs/rotate-logs.yaml"),
    ];
    vec![
        Seed::new("spin-cycle", include_str!("../../../../examples/specs/test.yaml")),
        Seed::new(
            "retried",
            include_str!("../../../../crates/model/tests/spec_lint/specs/wait-until-healthy.yaml"),
        ),
        Seed::new("examples", examples.join("\0")),
        Seed::new("conditional", CONDITIONAL),
    ]
}

/// Has the features that the examples do not use.
const CONDITIONAL: &str = "
sequences:
  choose:
    request: true
    args:
      required: [{name: kind}, {name: list, desc: what to go over}]
      optional: [{name: n, default: 010}]
      static: [{name: s, default: 0x1}]
    acl: [{role: ops, admin: true}, {role: dev, ops: [start, stop]}]
    nodes:
      pick: &node
        category: conditional
        if: kind
        eq: {a: part, default: noop}
        args: [{expected: x, given: list}]
        retry: 2
        retryWait: 1m30s
      again: {<<: *node, args: [], deps: [pick], each: ['list:x'], parallel: 1}
  part:
    args: {required: [{name: x}]}
    nodes:
      job: {category: job, type: sleep, args: [{expected: x}], sets: [{arg: y, as: z}]}
";
