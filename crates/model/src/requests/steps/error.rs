//! The errors of templates and steps. Each message says what to write instead, if it can.

use std::sync::Arc;

use capstan_types::InvalidImage;

use super::{
    ExpressionError, ITEMS_MAX, PatternError, Step,
    expression::{VALUE_BYTES_MAX, instead_of},
};
use crate::{
    auth::projects::OutOfScope,
    cluster::labels::LabelError,
    requests::{
        build::graph::BuildError,
        json::InvalidJson,
        placement::{locks::LockNameTooLong, parts::TargetsError},
        run::approval::MESSAGE_BYTES_MAX,
        spec::InvalidWait,
    },
};

/// Why an expression or a template cannot be parsed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SyntaxError {
    #[error("the expression is too long; compute the value in a step")]
    TooLong,
    #[error("{remedy}")]
    Operator { remedy: &'static str },
    #[error("a slice cannot have a step; use | reverse")]
    SliceStep,
    #[error("{0}")]
    Parser(String),
    #[error("'{0}' is unknown; {remedy}", remedy = instead_of(.0))]
    UnknownName(String),
    #[error("there is no filter '{0}'")]
    UnknownFilter(String),
    #[error("there is no test '{0}'; compare with == or !=")]
    UnknownTest(String),
    #[error("values have no methods such as {0}(); write x | lower, x | split(',') or x is startingwith 'y'")]
    Method(String),
    #[error("'if' is one expression; remove ${{{{ and }}}}")]
    ConditionWithText,
    #[error("'${{{{' has no '}}}}'; write ${{{{ '${{{{' }}}} for the text itself")]
    Unclosed,
}

/// Why a step, or one of its values, cannot be evaluated. Another try would fail in the same way.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StepError {
    #[error(transparent)]
    Expression(#[from] ExpressionError),
    #[error(transparent)]
    Json(#[from] InvalidJson),
    #[error(transparent)]
    Label(#[from] LabelError),
    #[error(transparent)]
    Lock(#[from] LockNameTooLong),
    #[error(transparent)]
    Targets(#[from] TargetsError),
    #[error("sleep: {0}")]
    Sleep(#[from] InvalidWait),
    #[error("step {0}: {1}")]
    InStep(Arc<str>, Box<Self>),
    #[error("service {0}: {1}")]
    InService(Arc<str>, Box<Self>),
    #[error("a variable or an argument contains the character NUL")]
    Nul,
    #[error("{0}: {1}")]
    InField(&'static str, Box<Self>),
    #[error("the value '{0}' cannot be a part of a URL's path")]
    DotSegment(String),
    #[error("a value has more than {VALUE_BYTES_MAX} bytes; pass a URL or a file instead")]
    ValueTooLarge,
    #[error("body: ${{{{ {0} }}}} is not JSON; put it in quotes, or write the body as a mapping")]
    BodyNotJson(String),
    #[error("image {0:.300}: {1}")]
    Image(String, InvalidImage),
    #[error("this worker is too old to enforce the network rules of the step: upgrade it")]
    NoFilter,
    #[error("network {0:.300}: use A-Z a-z 0-9 _ . - and begin with a letter or digit")]
    Network(String),
    #[error("artifacts: '{0:.300}' {1}")]
    Artifacts(String, PatternError),
    #[error(
        "build: '{0:.300}' cannot name an image; write one such as shop-web, in lower case and without a tag"
    )]
    BuildName(String),
    #[error("build: '{0:.300}' is not a relative path; put the files into a workspace in an earlier step")]
    BuildPath(String),
    #[error("only the owner of the request can run this step")]
    NotOwner,
    #[error("env: {0} has more than 128 KiB with its name; pass a file in a workspace")]
    VariableTooLarge(Arc<str>),
    #[error("the label {0} needs a value")]
    NullLabel(Arc<str>),
    #[error("everywhere: {0} machines match; the most is {ITEMS_MAX}")]
    TooManyMachines(usize),
    #[error("each: the value is a {0}, not a list; use .lines, | split(',') or | fromjson")]
    NotAList(&'static str),
    #[error("each: the list has {0} items; the most is {ITEMS_MAX}")]
    TooManyItems(usize),
    #[error(
        "each: the request would have more than {} jobs",
        crate::requests::run::children::FAMILY_JOBS_MAX
    )]
    TooManyJobs,
    #[error("the message has {0} bytes; the most is {MESSAGE_BYTES_MAX}")]
    MessageTooLong(usize),
    #[error("{0}")]
    OutOfScope(Arc<OutOfScope>),
    #[error("after: a project does not see the events of nodes; push this trigger without --project")]
    EventOfCluster,
    #[error(
        "project {project} may not follow the requests of {other}: that takes capstan project set {project} --sources {other}"
    )]
    NotASource { project: Arc<str>, other: Arc<str> },
    /// The message that a server has sent with the assignment of the step.
    #[error("{0}")]
    Assigned(String),
}

impl StepError {
    pub(crate) fn in_step(step: &Step) -> impl FnOnce(Self) -> Self {
        move |error| Self::InStep(step.name.clone(), error.into())
    }

    pub(super) fn in_field(field: &'static str) -> impl FnOnce(Self) -> Self {
        move |error| Self::InField(field, error.into())
    }
}

impl From<StepError> for BuildError {
    fn from(error: StepError) -> Self {
        Self::Invalid(error.to_string())
    }
}
