//! The commands that scripts of requests consist of.

use std::{collections::BTreeMap, str::FromStr};

use capstan_model::{ids::RequestId, requests::command::TryEnd};

use crate::script_common::IncarnationArg;

#[derive(goldenscript::Command)]
pub(crate) enum Command {
    /// Loads files of specs, named 1.yaml, 2.yaml and so on.
    Spec(Vec<String>),
    /// Query: the types that callers may start.
    List,
    /// Query: builds a request without storing it.
    Build {
        request_type: String,
        #[arg(optional)]
        args: BTreeMap<String, String>,
    },
    /// The first heartbeat of an incarnation.
    Join {
        incarnation: IncarnationArg,
        #[arg(key)]
        slots: Option<u32>,
        #[arg(key)]
        types: Option<String>,
    },
    /// Stamps the next command, in seconds.
    At(u64),
    Create {
        request: Request,
        request_type: String,
        #[arg(key)]
        user: Option<String>,
        #[arg(optional)]
        args: BTreeMap<String, String>,
    },
    /// The end of a try: complete, failed, unknown, stopped or killed.
    End {
        request: Request,
        job: String,
        end: End,
        #[arg(key)]
        by: Option<IncarnationArg>,
        #[arg(key)]
        epoch: Option<u64>,
        #[arg(key = "try")]
        try_no: Option<u32>,
        #[arg(key)]
        exit: Option<i64>,
        #[arg(key)]
        error: Option<String>,
        /// Whether the job could not start.
        #[arg(key)]
        not_started: Option<bool>,
        #[arg(key)]
        stdout: Option<String>,
        /// The length of a stdout of noise.
        #[arg(key)]
        stdout_bytes: Option<usize>,
        /// `NAME=VALUE`, or the size of a value.
        #[arg(key)]
        data: Option<String>,
        #[arg(key)]
        data_bytes: Option<usize>,
    },
    /// Starts the next try of a job after its wait.
    Retry {
        request: Request,
        job: String,
        #[arg(key = "try")]
        try_no: Option<u32>,
    },
    Stop(Request),
    Pause {
        request: Request,
        #[arg(key)]
        by: Option<String>,
    },
    Resume {
        request: Request,
        #[arg(key)]
        by: Option<String>,
    },
    Approve {
        request: Request,
        job: String,
        #[arg(key)]
        by: Option<String>,
        #[arg(key)]
        comment: Option<String>,
        #[arg(key = "try")]
        try_no: Option<u32>,
    },
    Reject {
        request: Request,
        job: String,
        #[arg(key)]
        by: Option<String>,
        #[arg(key)]
        comment: Option<String>,
        #[arg(key = "try")]
        try_no: Option<u32>,
    },
    /// Retries a finished request as it was, or builds it again with other args.
    RetryRequest {
        request: Request,
        finished: Request,
        #[arg(optional)]
        args: BTreeMap<String, String>,
    },
    /// The leader proposes the timeout of a try, or of the request.
    Expire {
        request: Request,
        job: Option<String>,
        #[arg(key = "try")]
        try_no: Option<u32>,
    },
    /// Query: the timeouts that are due at a time, in seconds.
    Due(u64),
    /// Query: the decisions on the approvals of a request.
    Decisions(Request),
    /// Query: the waiting approvals of all requests, in pages of this length.
    Awaiting(usize),
    /// The leader declares an incarnation lost.
    Lose(IncarnationArg),
    /// The leader gives requests without a working owner to other nodes.
    TakeOver,
    /// Query: the number of requests that other nodes have to take over.
    Untaken,
    /// Query: the requests of an incarnation that no other node can run.
    Bound(IncarnationArg),
    Drain(u64),
    Undrain(u64),
    /// A node shuts down.
    Leave(IncarnationArg),
    EndSuspended(Request),
    /// Changes a setting.
    Set {
        name: String,
        value: String,
    },
    /// Query: a request and its jobs.
    Show(Request),
    /// Query: the steps of a live request, and why they do not run yet.
    Outline(Request),
    /// Query: the args of a request, as recorded.
    Args(Request),
    /// Query: the log of a request, or of one job's newest try.
    Log {
        request: Request,
        job: Option<String>,
    },
    /// Query: the tries that an incarnation has to run or to stop, and its waiting jobs.
    Todo(IncarnationArg),
    /// Query: the data of a job.
    Data {
        request: Request,
        job: String,
    },
    /// Query: live and finished requests, newest first.
    Find {
        #[arg(key = "type")]
        request_type: Option<String>,
        #[arg(key)]
        user: Option<String>,
        /// Names, separated by commas.
        #[arg(key)]
        state: Option<String>,
        #[arg(key)]
        arg: Option<String>,
        #[arg(key)]
        since: Option<u64>,
        #[arg(key)]
        until: Option<u64>,
        #[arg(key)]
        offset: Option<usize>,
        #[arg(key)]
        limit: Option<usize>,
    },
}

/// `r7` is the request whose id ends in 7.
pub(crate) struct Request(pub(crate) RequestId);

impl FromStr for Request {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number: u8 =
            text.strip_prefix('r').and_then(|n| n.parse().ok()).ok_or("a request is r1 to r255")?;
        Ok(Self(RequestId([0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, number])))
    }
}

pub(crate) struct End(pub(crate) TryEnd);

impl FromStr for End {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Ok(Self(match text {
            "complete" => TryEnd::Complete,
            "failed" => TryEnd::Failed,
            "unknown" => TryEnd::Unknown,
            "stopped" => TryEnd::Stopped,
            "killed" => TryEnd::KilledStopping,
            "itself" => TryEnd::StoppedItself,
            "cut-off" => TryEnd::CutOff,
            _ => return Err(format!("no end of a try: {text}")),
        }))
    }
}
