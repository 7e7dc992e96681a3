//! The parameters of calls: segments of paths, parameters of queries, and headers.

use capstan_model::auth::Operation;
use capstan_types::{
    FILTERED_HEADER, IDEMPOTENCY_HEADER, INDEX_HEADER, NEXT_HEADER,
    cluster::{ALL_EVENT_KINDS, MachineState},
};
use serde_json::{Value, json};

/// A name in braces in the path of a route.
pub(crate) struct Segment {
    pub(crate) name: &'static str,
    pub(crate) description: &'static str,
    pub(crate) example: &'static str,
}

/// A parameter of a query, or a header.
#[derive(Clone, Copy)]
pub(crate) struct Parameter {
    pub(crate) place: ParameterLocation,
    pub(crate) name: &'static str,
    pub(crate) form: Form,
    pub(crate) description: &'static str,
    pub(crate) is_required: bool,
}

/// The part of an HTTP request that carries a parameter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ParameterLocation {
    Query,
    Header,
}

/// The form of a parameter's value.
#[derive(Clone, Copy)]
pub(crate) enum Form {
    Text,
    /// A string that matches a regular expression.
    Matching(&'static str),
    /// RFC 3339.
    Time,
    /// A whole number, this or more.
    From(u64),
    /// A name, a node id or a cell id.
    Machine,
    Flag,
    OneOf(&'static [&'static str]),
    /// Strings; the parameter may be repeated.
    Texts,
    /// Some of these words; the parameter may be repeated.
    SomeOf(&'static [&'static str]),
    /// The name of an operation of the audit log.
    Operation,
}

/// All names in braces. One name means one thing in every path.
pub(crate) const SEGMENTS: &[Segment] = &[
    segment("artifact", "The name of the artifact in the list of its request", "build"),
    segment("asset", "A script or a style, with the hash of its content in its name", "a.js"),
    segment("backup", "The backup, by its id in the catalog", "0123abcd"),
    segment("cell_id", "The machine: its name, node id or cell id", "cell-1"),
    segment("challenge", "The token of a challenge, in base64url", "abc"),
    segment(
        "digest",
        "The digest of a blob of the image",
        "sha256:0000000000000000000000000000000000000000000000000000000000000000",
    ),
    segment("domain", "The domain", "d"),
    segment("folder", "The first part of the name of a secret", "shop"),
    segment("host", "A host name of the ingress", "shop.example.com"),
    segment(
        "image",
        "The whole reference of the image, with %2F for each /",
        "images.capstan%2Fweb@sha256:0000000000000000000000000000000000000000000000000000000000000000",
    ),
    segment("index", "The index of the instance, counted from 0", "0"),
    segment("invitation_id", "The invitation: 16 hexadecimal digits", "0000000000000000"),
    segment("job", "The number of the job of the backups", "1"),
    segment("job_id", "The job: four characters", "abcd"),
    segment("manifest", "The id of a manifest, as a release names it", "0"),
    segment("machine", "The machine: its name, node id or cell id", "9"),
    segment("name", "The variable: 1 to 256 characters of A-Z a-z 0-9 . _ -", "a"),
    segment("node_id", "The machine: its name, node id or cell id", "9"),
    segment("object", "An object of the page, such as the id of a request", "x"),
    segment("page", "The page, such as `requests`", "requests"),
    segment("process_guid", "The LRP", "p"),
    segment("release", "The number of the release", "1"),
    segment("request_id", "The request: 20 characters", "9m4e2mr0ui3e8a215n4g"),
    segment("request_type", "The type of a request", "backup"),
    segment("secret", "The secret, with %2F for each / in its name", "db"),
    segment(
        "service",
        "The name of an LRP, in any case: one of `names` in its routes, or else its guid",
        "web",
    ),
    segment("project", "The project", "blog"),
    segment("session", "The session, from the response that created it", "1-0"),
    segment("setting", "The setting, as GET /cluster/v1/settings names it", "archive_days"),
    segment("task_guid", "The task", "t"),
    segment("ticket", "The caller's random name for its lock: 1 to 64 letters and digits", "a1"),
    segment("token_id", "The token: 16 hexadecimal digits", "0000000000000000"),
    segment("trigger", "The name of the trigger in its spec", "nightly"),
    segment("version", "The version: its first four digits or more, or `current`", "current"),
    segment("volume", "The volume: 1 to 128 characters of A-Z a-z 0-9 . _ -", "data"),
];

/// The parameters of every read.
pub(crate) const OF_READS: &[Parameter] = &[
    query(
        "consistency",
        Form::OneOf(&["linearizable", "stale"]),
        "How fresh the response must be. The default is the setting read_consistency",
    ),
    header(INDEX_HEADER, Form::From(0), "Wait until the node has applied this log index"),
];

/// The parameters of every write.
pub(crate) const OF_WRITES: &[Parameter] = &[header(
    IDEMPOTENCY_HEADER,
    Form::Matching("^[!-~]{1,255}$"),
    "A key of the caller's choice. Calls with the same key and body take effect once",
)];

pub(super) const AFTER: Parameter =
    query("after", Form::Text, "Begin after this element: `next` of the page before");
pub(super) const LIMIT: Parameter =
    query("limit", Form::From(1), "The most elements of the page; more than 1,000 count as 1,000");
pub(super) const CHUNK_OFFSET: Parameter =
    query("offset", Form::From(0), "The position of the chunk in its blob");
pub(super) const PREFIX: Parameter = query("prefix", Form::Text, "Only names with this prefix");

pub(super) const IF_REVISION: Parameter = header(
    "If-Match",
    Form::Matching("^\"[0-9]+\"$"),
    "Write only if the variable has this revision, in quotes",
);
pub(super) const IF_ABSENT: Parameter =
    header("If-None-Match", Form::OneOf(&["*"]), "Write only if the object does not exist yet");
pub(super) const IF_SPECS: Parameter = header(
    "If-Match",
    Form::Matching("^\"[0-9a-f]{64}\"$"),
    "The current version, in quotes. Without one send If-None-Match: *",
);
pub(super) const IN_PROJECT: Parameter = header(
    "X-Capstan-Project",
    Form::Text,
    "The project of the files. Any call may narrow its roles this way",
);
pub(super) const IF_MEMBERS: Parameter = header(
    "If-Match",
    Form::Matching("^\"[0-9]+\"$"),
    "Change only if the members have this revision, in quotes: `members_revision` of the status",
);
pub(super) const IF_VERSION: Parameter = header(
    "If-Match",
    Form::Matching("^\"[0-9]+\"$"),
    "Change only if the target version of the LRP is this one, in quotes",
);
pub(super) const IF_TAG: Parameter =
    header("If-Match", Form::Text, "Write only if the LRP has this ETag; * is any");

pub(super) const DRY_RUN: Parameter = Parameter {
    is_required: true,
    ..query("dry_run", Form::OneOf(&["", "true"]), "Required, because this path starts no requests")
};

pub(super) const FOR_REQUEST: Parameter = query(
    "request",
    Form::Matching("^[0-9a-v]{20}$"),
    "The request whose job makes this call, for the history",
);

pub(super) const BACKUP_SUBJECT: Parameter =
    query("subject", Form::Text, "Only of this subject: `cluster`, `stack/NAME` or `volume/NAME`");

pub(super) const REMOVED_STACKS: Parameter =
    query("all", Form::Flag, "Include the stacks of which only the releases are left");

pub(super) const FROM_LINE: Parameter =
    query("from_line", Form::From(0), "The first line of the log: `next_line` of an earlier response");

pub(super) const FOR_JOB: Parameter = query(
    "job",
    Form::Matching("^[0-9A-Za-z]{4}$"),
    "The job of that request. Until it uses a retry, all its calls get the response of the first",
);

pub(super) const PROXY_INDEX: Parameter = query(
    "index",
    Form::From(0),
    "The instance of `capstan-ingress` that calls: read with a majority, and add its health check",
);

pub(super) const FORCE_ROLES: Parameter = query(
    "force",
    Form::OneOf(&["", "true", "false"]),
    "Accept a role that misses the name of a project by one typo",
);

pub(super) const ALLOW_EMPTY: Parameter =
    query("allow_empty", Form::OneOf(&["", "true", "false"]), "Let a push without files remove all specs");

pub(super) const PLAN: Parameter = query(
    "plan",
    Form::OneOf(&["", "true", "false"]),
    "Show the effect that the call would have now, and change nothing",
);

pub(super) const IF_CHANGED: Parameter =
    query("if_changed", Form::OneOf(&["", "true", "false"]), "Keep the revision if the value is the same");

pub(super) const LOST: Parameter =
    query("lost", Form::Flag, "Remove the node at once, because it will never return");
pub(super) const NOW: Parameter =
    query("now", Form::Flag, "Revoke the key of a worker at once, without waiting for its work to move");
pub(super) const HOLD_ALERTS: Parameter = query(
    "hold_alerts_seconds",
    Form::From(0),
    "Hold back the alerts of the node for this time, or until its undrain",
);
pub(super) const LOSE_VOLUMES: Parameter =
    query("lose_volumes", Form::Flag, "Remove the node although it has volumes, and give them up");

pub(super) const STALE: Parameter = query(
    "stale",
    Form::OneOf(&["", "true", "false"]),
    "Use the state of the called node as it is. Works without a majority, and may lack the newest writes",
);

pub(super) const WITHOUT_KEYS: Parameter = query(
    "without_keys",
    Form::OneOf(&["", "true", "false"]),
    "Leave out the keys of secrets. After a restore, all secrets must be put again",
);

pub(super) const OF_ENDPOINTS: &[Parameter] = &[
    query("after", Form::From(0), "Wait for a newer version than this one: `index` of an earlier response"),
    query("wait", Form::Text, "The longest wait, such as `60s`, which is the default; at most `10m`"),
    query("max_stale", Form::Text, "Refuse if the node has not heard from a leader for longer, such as `5s`"),
    query("format", Form::OneOf(&["traefik", "prometheus"]), "Respond in the format that this tool reads"),
];

pub(super) const LAST_EVENT_ID: Parameter = header(
    "Last-Event-ID",
    Form::Matching("^([0-9]+-[0-9]+)?$"),
    "Continue after this event. Without this header the stream starts with the next event",
);
/// The id of an event, as a regular expression.
const EVENT_ID: &str = "^[0-9]+-[0-9]+$";
pub(super) const OF_EVENTS: &[Parameter] = &[
    query("kind", Form::SomeOf(ALL_EVENT_KINDS), "Only events of these kinds"),
    query("request", Form::Text, "Only events of this request and its jobs"),
    query("process", Form::Text, "Only events of this LRP and its instances"),
    query("node", Form::Machine, "Only events of this node, and of work that it gets, runs or loses"),
    query("since", Form::Time, "In JSON: only events at this time or later"),
    query("before", Form::Matching(EVENT_ID), "In JSON: only events before this one; `next` of another page"),
    query("after", Form::Matching(EVENT_ID), "In JSON: only events after this one; `newer` of another page"),
    query("at", Form::Time, "In JSON: the events around this time"),
    LIMIT,
    LAST_EVENT_ID,
];

pub(super) const CALLER: Parameter = query("caller", Form::Text, "Only changes by this caller");
pub(super) const OPERATION: Parameter = query("operation", Form::Operation, "Only changes of this kind");
pub(super) const AFTER_RECORD: Parameter =
    query("after", Form::From(0), "Begin after this record: `next` of the page before");

/// The filters of lists of requests. All that are given must hold.
const REQUEST_TYPE: Parameter = query("type", Form::Text, "Only requests of this type");
const USER: Parameter = query("user", Form::Text, "Only requests of this caller");
const STATES: Parameter = query(
    "state",
    Form::SomeOf(&["UNKNOWN", "PENDING", "RUNNING", "COMPLETE", "FAIL", "RESERVED", "STOPPED", "SUSPENDED"]),
    "Only requests in these states",
);
const ARGS: Parameter = query("arg", Form::Texts, "Only requests with this arg, as `name=value`; at most 64");
const SINCE: Parameter =
    query("since", Form::Time, "Only requests that have not ended, or ended after this time");
const UNTIL: Parameter = query("until", Form::Time, "Only requests created before this time");
const REQUESTS_MAX: Parameter = query("limit", Form::From(0), "The most requests; 0 is all");
const OFFSET: Parameter = query("offset", Form::From(0), "How many to skip; ignored without `limit`");
const AFTER_REQUEST: Parameter = query(
    "after",
    Form::Matching("^[0-9]+-[0-9a-v]{20}$"),
    "Begin after this position: X-Capstan-Next of the page before, or `cursor` of a line",
);
const PRETTY_PARAMETER: Parameter =
    query("pretty", Form::Text, "Indent the response. The value does not matter");
const LOGS: Parameter = query("logs", Form::Flag, "Add the logs of all tries");

pub(super) const OF_REQUESTS: &[Parameter] =
    &[REQUEST_TYPE, USER, STATES, ARGS, SINCE, UNTIL, REQUESTS_MAX, OFFSET, AFTER_REQUEST, PRETTY_PARAMETER];
pub(super) const OF_EXPORTS: &[Parameter] =
    &[REQUEST_TYPE, USER, STATES, ARGS, SINCE, UNTIL, REQUESTS_MAX, OFFSET, AFTER_REQUEST, LOGS];
pub(super) const PRETTY: &[Parameter] = &[PRETTY_PARAMETER];
pub(super) const OF_RUNNING: &[Parameter] =
    &[query("requestId", Form::Text, "Only this request"), PRETTY_PARAMETER];

const DOMAIN: Parameter = query("domain", Form::Text, "Only of this domain");
pub(super) const OF_DOMAIN: &[Parameter] = &[DOMAIN];
pub(super) const OF_LRPS: &[Parameter] = &[
    DOMAIN,
    query("after", Form::Text, "Begin after this element: X-Capstan-Next of the page before"),
    query("limit", Form::From(1), "The most elements; without it the list is whole"),
];
pub(super) const OF_SUMMARIES: &[Parameter] = &[
    query("problem", Form::Flag, "Only LRPs with problems"),
    query("after", Form::Text, "Begin after this LRP: X-Capstan-Next of the page before"),
    LIMIT,
];
const WHERE: Parameter =
    query("where", Form::Text, "Only machines with these labels, such as `role=db,gpu=a100|h100`");
const MACHINE_STATES: Parameter =
    query("state", Form::SomeOf(MachineState::NAMES), "Only machines in these states");
const NODES: Parameter = query("node", Form::Texts, "Only the nodes with these names or ids");
const AFTER_NODE: Parameter = query("after", Form::From(0), "Begin after the node with this id");
pub(super) const OF_MACHINES: &[Parameter] = &[WHERE, MACHINE_STATES, NODES, AFTER_NODE, LIMIT];
pub(super) const OF_CELLS: &[Parameter] = &[
    WHERE,
    MACHINE_STATES,
    NODES,
    AFTER_NODE,
    query("limit", Form::From(1), "The most nodes, up to 1,000; without it the list is whole"),
];
pub(super) const OF_EXPLANATIONS: &[Parameter] =
    &[query("index", Form::From(0), "Only the records of this index")];
pub(super) const OF_USAGE: &[Parameter] =
    &[query("index", Form::From(0), "The index of the instance; 0 without it")];
const TAIL: Parameter = query("tail", Form::From(0), "Only this many of the last lines");
const STREAM: Parameter = query("stream", Form::OneOf(&["stdout", "stderr"]), "Only lines of this stream");
const GREP: Parameter =
    query("grep", Form::Text, "Only lines that match this regular expression; `tail` counts these");
pub(super) const OF_LRP_OUTPUT: &[Parameter] = &[
    query("first_index", Form::From(0), "Only instances with this index or a higher one"),
    query("since", Form::Time, "Only lines written at this time or later"),
    query("tail", Form::From(0), "Only this many of the last lines of each instance"),
    STREAM,
    GREP,
    query("follow", Form::Flag, "Continue with new lines until the LRP is gone"),
    query("cursor", Form::Text, "Resume after this `cursor` of an earlier response; `tail` is then ignored"),
];
pub(super) const OF_OUTPUT: &[Parameter] = &[
    query("since", Form::Time, "Only lines written at this time or later"),
    TAIL,
    STREAM,
    GREP,
    query("version", Form::From(1), "Only lines of the last instance that ran this version of the LRP"),
    query("follow", Form::Flag, "Continue with new lines until the instance is gone"),
];
pub(super) const OF_TASK_OUTPUT: &[Parameter] = &[
    query("since", Form::Time, "Only lines written at this time or later"),
    TAIL,
    STREAM,
    query("follow", Form::Flag, "Continue with new lines until the task has ended"),
];
pub(super) const OF_JOB_OUTPUT: &[Parameter] = &[
    query("try", Form::From(1), "Only this try. Without it the newest, and with `follow` also the next ones"),
    TAIL,
    STREAM,
    GREP,
    query("context", Form::From(0), "With `grep`, also this many lines before and after each match"),
    query("follow", Form::Flag, "Continue with new lines until the try has ended"),
    query("download", Form::Flag, "Send a plain text file instead of JSON; not with `follow`"),
];
pub(super) const OF_FRESHNESS: &[Parameter] = &[header(
    "Cache-Control",
    Form::Matching("^max-age=[0-9]{1,9}$"),
    "The seconds for which the domain is fresh. Without this header, or with 0, it is fresh for ever",
)];

/// Headers of responses.
pub(super) const ETAG: (&str, &str) = ("ETag", "The value of If-Match for a write");
pub(super) const LOCATION: (&str, &str) = ("Location", "The path of the new object");
pub(super) const NEXT: (&str, &str) =
    (NEXT_HEADER, "The value of `after` for the next page; absent on the last one");
pub(super) const FILTERED: (&str, &str) =
    (FILTERED_HEADER, "Present if `grep` has filtered the lines. Older nodes ignore that parameter");
pub(super) const SPECS: (&str, &str) =
    ("X-Capstan-Specs", "The version of the specs that the request was built from");

const fn segment(name: &'static str, description: &'static str, example: &'static str) -> Segment {
    Segment { name, description, example }
}

const fn query(name: &'static str, form: Form, description: &'static str) -> Parameter {
    Parameter { place: ParameterLocation::Query, name, form, description, is_required: false }
}

const fn header(name: &'static str, form: Form, description: &'static str) -> Parameter {
    Parameter { place: ParameterLocation::Header, name, form, description, is_required: false }
}

impl Form {
    /// The JSON Schema of the value.
    pub(crate) fn schema(self) -> Value {
        let text = || json!({ "type": "string" });
        match self {
            Self::Text => text(),
            Self::Matching(pattern) => json!({ "type": "string", "pattern": pattern }),
            Self::Time => json!({ "type": "string", "format": "date-time" }),
            Self::From(least) => json!({ "type": "integer", "format": "int64", "minimum": least }),
            Self::Machine => json!({ "type": ["integer", "string"] }),
            Self::Flag => json!({ "type": "boolean" }),
            Self::OneOf(words) => json!({ "type": "string", "enum": words }),
            Self::Texts => json!({ "type": "array", "items": text() }),
            Self::SomeOf(words) => json!({ "type": "array", "items": { "type": "string", "enum": words } }),
            Self::Operation => json!({ "type": "string", "enum": Operation::ALL.map(Operation::name) }),
        }
    }
}
