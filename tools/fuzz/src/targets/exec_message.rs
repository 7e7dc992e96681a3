//! Reads the messages of `capstan exec`. A node gets them as JSON, and forwards them to the cell as postcard.

use std::fmt::Debug;

use capstan_client::cluster::{
    ExecAccepted, ExecBytes, ExecInput, ExecOutput, ExecRead, ExecStart, ExecStarted,
};
use serde::{Serialize, de::DeserializeOwned};

use crate::{Seed, Target, Verdict};

pub(crate) const TARGET: Target = Target { name: "exec_message", run, seeds };

const POSTCARD: u8 = 8;

/// The first byte selects the type and the encoding of the rest.
fn run(input: &[u8]) -> Verdict {
    let Some((mode, rest)) = input.split_first() else { return Verdict::Refused };
    let read = match mode & 7 {
        0 => read::<ExecStart>,
        1 => read::<ExecStarted>,
        2 => read::<ExecInput>,
        3 => read::<ExecAccepted>,
        4 => read::<ExecRead>,
        _ => read::<ExecOutput>,
    };
    read(rest, mode & POSTCARD != 0)
}

fn read<M: Serialize + DeserializeOwned + Debug + PartialEq>(bytes: &[u8], is_postcard: bool) -> Verdict {
    let message: Option<M> =
        if is_postcard { postcard::from_bytes(bytes).ok() } else { serde_json::from_slice(bytes).ok() };
    let Some(message) = message else { return Verdict::Refused };
    let json = serde_json::to_vec(&message).expect("messages are serialisable");
    assert_eq!(serde_json::from_slice::<M>(&json).ok().as_ref(), Some(&message), "it changes in JSON");
    let forwarded = postcard::to_stdvec(&message).expect("messages are serialisable");
    assert_eq!(postcard::from_bytes::<M>(&forwarded), Ok(message), "it changes between nodes");
    Verdict::Understood
}

fn seeds() -> Vec<Seed> {
    let input = ExecInput { offset: 2, data: ExecBytes(b"ab".to_vec()), eof: true, ..ExecInput::default() };
    let input = postcard::to_stdvec(&input).expect("messages are serialisable");
    vec![
        Seed::new(
            "start",
            r#"0{"command":["sh","-i"],"index":1,"user":"app","terminal":{"rows":24,"columns":80},"term":"xterm"}"#,
        ),
        Seed::new("started", r#"1{"session":"a","index":1}"#),
        Seed::new(
            "input",
            r#"2{"offset":2,"data":"YWI=","eof":true,"resize":{"rows":1,"columns":2},"close":true}"#,
        ),
        Seed::new("accepted", r#"3{"offset":4,"closed":false}"#),
        Seed::new("read", r#"4{"offset":4}"#),
        Seed::new("output", r#"5{"stdout":"YQ==","stderr":"","offset":5,"end":{"exit_code":3}}"#),
        Seed::new("input-between-nodes", [&[POSTCARD | 2][..], &input].concat()),
    ]
}
