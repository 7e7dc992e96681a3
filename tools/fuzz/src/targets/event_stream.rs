//! Reads a stream of events as a client does.

use capstan_client::{Notice, fuzzing::read_stream};

use crate::{Seed, Target, Verdict};

pub(crate) const TARGET: Target = Target { name: "event_stream", run, seeds };

/// Checks that the events of a stream do not depend on the size of the reads, and that each survives a round trip.
/// The first byte of the input selects that size.
fn run(input: &[u8]) -> Verdict {
    let Some((read_size, rest)) = input.split_first() else { return Verdict::Refused };
    let whole = read_stream(rest, rest.len());
    assert_eq!(
        whole,
        read_stream(rest, usize::from(*read_size) + 1),
        "the size of the reads changes the events"
    );
    for notice in &whole.notices {
        let again = read_stream(frame(notice).as_bytes(), usize::MAX);
        assert_eq!(
            again.notices,
            std::slice::from_ref(notice),
            "an event changes when it is written and read again"
        );
    }
    Verdict::of(!whole.notices.is_empty())
}

/// Encodes a notice as a server-sent event.
fn frame(Notice { id, name, data }: &Notice) -> String {
    // A line of data may itself end with CR. The reader removes only the CR before LF.
    let data = data.split('\n').map(|line| format!("data: {line}\r\n"));
    format!("id: {id}\r\nevent: {name}\r\n{}\r\n", data.collect::<String>())
}

fn seeds() -> Vec<Seed> {
    let created =
        "id: 12-3\nevent: desired_lrp_created\ndata: {\"desired_lrp\":{\"process_guid\":\"a\"}}\n\n";
    vec![
        // The first byte of each seed selects the size of the reads.
        Seed::new("event", format!("\x07{created}")),
        Seed::new("heartbeats", format!("\x00: ping\n\n{created}: ping\n\n")),
        Seed::new("lines-of-data", "\x02id:7-1\r\nevent:b\r\ndata: 1\r\ndata: 2\r\n\r\nid: 8-0\n\ndata: x\n"),
    ]
}
