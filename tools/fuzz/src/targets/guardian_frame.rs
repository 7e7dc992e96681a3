//! Reads frames between a node and its guardian.

use std::{fmt::Debug, time::Duration};

use capstan_guardian::{
    BootTime, ProcessKey, TryKey,
    captured::CapturedOutput,
    keeper::exec::read_failure,
    output::Stream,
    protocol::{
        End, EndReport, KillReason, Limits, OutputPiece, OutputPlace, PROTOCOL_VERSION, ProcessStage,
        StartFailure, StartResponse, StartSpec, StartStep, ToGuardian, ToNode,
        frame::{self, FrameError, Inbox},
        instance::{
            Destination, InstanceEnd, InstanceId, InstanceProcess, InstanceSignal, InstanceSpec,
            KeptInstance, Output, OwnLines, ProcessPlacement, Resources, StepId, Usage,
        },
    },
};
use capstan_model::{
    ids::{Epoch, JobId, RequestId, TryNo},
    processes::lrp::isolation::{Limit, Unlimited},
    time::Timestamp,
};
use serde::{Serialize, de::DeserializeOwned};

use super::messages::INCARNATION;
use crate::{Seed, Target, Verdict};

pub(crate) const TARGET: Target = Target { name: "guardian_frame", run, seeds };

/// The two low bits of the first byte select what the rest is: a stream to the guardian, a stream to the node, the
/// payload of one message to the node, or a failure report. The other bits are the size of the reads.
fn run(input: &[u8]) -> Verdict {
    let Some((mode, rest)) = input.split_first() else { return Verdict::Refused };
    let read_size = usize::from(mode >> 2) + 1;
    match mode & 3 {
        0 => check_stream::<ToGuardian>(rest, read_size),
        1 => check_stream::<ToNode>(rest, read_size),
        2 => check_stream::<ToNode>(&framed(rest), read_size),
        _ => Verdict::of(read_failure(rest).is_some()),
    }
}

/// Checks that the messages of a stream do not depend on `read_size`, and that each survives a round trip.
fn check_stream<M: Serialize + DeserializeOwned + Debug + PartialEq>(
    bytes: &[u8],
    read_size: usize,
) -> Verdict {
    let whole = read::<M>(bytes, bytes.len());
    assert_eq!(whole, read::<M>(bytes, read_size), "the size of the reads changes the messages or the error");
    let (messages, _) = whole;
    for message in &messages {
        let mut wire = Vec::new();
        frame::encode(message, &mut wire).expect("a message from a frame fits into one");
        let (again, _) = read::<M>(&wire, wire.len());
        assert_eq!(again.first(), Some(message), "a message changes when it is written and read again");
    }
    Verdict::of(!messages.is_empty())
}

/// Reads all messages of a stream, `read_size` bytes at a time, up to the first error.
fn read<M: DeserializeOwned>(stream: &[u8], read_size: usize) -> (Vec<M>, Option<FrameError>) {
    let mut inbox = Inbox::default();
    let mut messages = Vec::new();
    for chunk in stream.chunks(read_size.max(1)) {
        inbox.extend(chunk);
        loop {
            match inbox.take() {
                Ok(Some(message)) => messages.push(message),
                Ok(None) => break,
                Err(error) => return (messages, Some(error)),
            }
        }
    }
    (messages, None)
}

/// Puts a payload into a frame.
fn framed(payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len() + 1).expect("inputs are small");
    [&length.to_le_bytes()[..], &[PROTOCOL_VERSION], payload].concat()
}

/// Returns a stream of sample messages for each direction, a bare payload, and a start failure. The first byte of each
/// seed is its mode for [`run`].
fn seeds() -> Vec<Seed> {
    let key = ProcessKey::Try(TryKey {
        request: RequestId([7; 12]),
        job: JobId(*b"a0B1"),
        try_no: TryNo(2),
        epoch: Epoch(3),
    });
    let spec = StartSpec {
        args: vec!["-c".to_owned(), "true".to_owned()],
        env: vec![("A".to_owned(), "b".to_owned())],
        stdin: b"in".to_vec(),
        directory: Some("/tmp".to_owned()),
        limits: Limits { open_files: Some(100), resources: None },
        deadline: Some(Duration::from_secs(5)),
        ..StartSpec::new(key, "sh")
    };
    let failure = StartFailure { step: StartStep::Exec, errno: 2 };
    let captured = || CapturedOutput { bytes: b"said".to_vec(), dropped: 300 };
    let report = |end, cut| EndReport {
        end,
        cut,
        started_at: Timestamp(1_700_000_000_000_000_001),
        finished_at: Timestamp(1_700_000_001_000_000_001),
        stdout: captured(),
        stderr: captured(),
        is_scratch_removed: false,
    };
    let process = InstanceProcess { instance: InstanceId(7), number: 2 };
    let piece = OutputPiece { at: Timestamp(1), stream: Stream::Stdout, start: 300, bytes: b"half".to_vec() };

    let to_guardian = [
        ToGuardian::Begin { id: 1, incarnation: INCARNATION, keeps: true },
        ToGuardian::Start { id: 2, spec },
        ToGuardian::Stop { key, grace: Duration::from_secs(5) },
        ToGuardian::Forget { key: ProcessKey::Call(300) },
        ToGuardian::List { id: 3 },
        ToGuardian::ValidUntil(BootTime(4)),
        ToGuardian::StartInInstance { id: 5, spec: instance_spec(process) },
        ToGuardian::SignalInInstance { process, signal: InstanceSignal::Terminate },
        ToGuardian::EndInstance { id: 6, instance: process.instance },
        ToGuardian::Say(OwnLines {
            event: None,
            to: destination(),
            stream: Stream::Stderr,
            text: "one\n".to_owned(),
            once: Some((process.instance, StepId::ROOT)),
        }),
        ToGuardian::Limits { id: 7 },
        ToGuardian::ReadOutput { id: 8, key, after: OutputPlace { stdout: 300, stderr: 0 } },
        ToGuardian::Measure { id: 9, instances: vec![process.instance] },
        ToGuardian::OpenInstance { instance: process.instance, note: b"note".to_vec() },
        ToGuardian::ListInstances { id: 10 },
        ToGuardian::TimeStep { id: 11, instance: process.instance, step: StepId(300) },
        ToGuardian::EndAll { id: 12 },
    ];
    let to_node = [
        ToNode::Begun { id: 1, inheritance: Default::default() },
        ToNode::Start { id: 2, answer: StartResponse::Registered(ProcessStage::Ended) },
        ToNode::Register { id: 3, entries: vec![(key, ProcessStage::Running)] },
        ToNode::Ended { key, report: report(End::Exited(3), None) },
        ToNode::Ended { key, report: report(End::Signalled(9), Some(KillReason::LeaseOver)) },
        ToNode::Ended { key, report: report(End::NotStarted(failure), None) },
        ToNode::EndedInInstance {
            process,
            end: InstanceEnd { end: End::Exited(137), out_of_memory: true, held: captured() },
        },
        ToNode::InstanceGone { id: 6 },
        ToNode::Unlimited {
            id: 7,
            unlimited: vec![Unlimited { limit: Limit::Cpu, reason: "no controller".into() }],
        },
        ToNode::ExecutedInInstance { process },
        ToNode::Output { id: 8, pieces: Some(vec![piece]) },
        ToNode::Usages { id: 9, usages: vec![(process.instance, Usage { memory_bytes: 300, cpu_ms: 5 })] },
        ToNode::Kept {
            id: 10,
            instances: vec![KeptInstance { id: process.instance, note: b"note".to_vec(), last_number: 2 }],
        },
        ToNode::Since { id: 11, since: Duration::from_millis(1_500) },
        ToNode::AllEnded { id: 12 },
    ];

    let payload = postcard::to_stdvec(&to_node[1]).expect("messages are serialisable");
    let failure = postcard::to_stdvec(&failure).expect("failures are serialisable");
    vec![
        Seed::new("to-guardian", encode_input(4, &to_guardian)),
        Seed::new("to-node", encode_input(5, &to_node)),
        Seed::new("payload", [&[2][..], &payload].concat()),
        Seed::new("start-failure", [&[3][..], &failure].concat()),
    ]
}

fn instance_spec(process: InstanceProcess) -> InstanceSpec {
    InstanceSpec {
        process,
        program: "sh".to_owned(),
        args: vec!["-c".to_owned(), "true".to_owned()],
        env: vec![("A".to_owned(), "b".to_owned())],
        home: "/data/instances/7".into(),
        directory: Some("app".into()),
        user: Some("vcap".to_owned()),
        open_files: Some(100),
        resources: Resources { cpu_millis: 500, memory_bytes: 300, cpu_weight: 50 },
        output: Output::Files(destination()),
        place: ProcessPlacement::Inside { network: Some("/proc/7/fd/9".into()) },
        step: Some(StepId(300)),
        serves_containers: true,
        launch: None,
    }
}

fn destination() -> Destination {
    Destination { directory: "/data/output/app/0".into(), source: "APP".to_owned(), version: Some(2) }
}

/// An input with a stream of messages.
fn encode_input<M: Serialize>(mode: u8, messages: &[M]) -> Vec<u8> {
    let mut wire = vec![mode];
    for message in messages {
        frame::encode(message, &mut wire).expect("small messages");
    }
    wire
}
