//! `http-request`: makes one HTTP call, and fails if the status of the response is not an expected one.
//!
//! A process of this binary makes the call ([`call::main`]). So the call is stopped, fenced, bounded and
//! logged like every other job. The body of the response is the standard output of the job.

pub mod call;
mod credentials;
mod expected;
mod redirect;

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use capstan_formats::spec::JobSignature;
use capstan_model::requests::{
    build::graph::{CreateError, CreateOutput},
    json::{JsonMap, JsonText},
    steps::FORM_TYPE,
};
use futures::future::{BoxFuture, FutureExt, ready};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use ureq::http::{HeaderName, HeaderValue, Method, Uri, header};

use self::expected::ExpectedStatus;
use super::{
    ArgError, Description, JobType, Run, RunInput, optional_text_arg, quoted, store_as_json, text_arg,
    timeout_arg,
};
use crate::work::{executor::StartSpec, helper::Subcommand};

/// The time limit of a call, unless the spec has another one.
const TIMEOUT: Duration = Duration::from_secs(30);
const TIMEOUT_MAX: Duration = Duration::from_secs(60 * 60);
/// The time after this limit until the guardian kills the process.
const PROCESS_SLACK: Duration = Duration::from_secs(5);

/// The `http-request` job type, which sends one HTTP request and checks the status of the response. Args: `url`; and
/// optionally `method` (`GET`), `headers` (an object, or `Name: value` lines), `body`, `expectedStatus` (`2xx`; codes,
/// ranges and classes, separated by commas) and `timeout` (`30s`).
#[derive(Debug, Clone, Copy)]
pub struct HttpRequest;

/// The bytes of the job, which the process of each try reads from standard input.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct HttpJob {
    method: String,
    url: String,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    headers: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    body: Option<String>,
    #[serde(rename = "expectedStatus")]
    expected_status: ExpectedStatus,
    #[serde(rename = "timeoutMs")]
    timeout_ms: u64,
}

impl JobType for HttpRequest {
    fn describe(&self) -> Description {
        Description { name: Cow::Borrowed("http-request"), idempotent: false }
    }

    fn signature(&self) -> BoxFuture<'static, JobSignature> {
        ready(JobSignature::needing(&["url"])).boxed()
    }

    fn create(&self, args: JsonMap) -> BoxFuture<'static, Result<CreateOutput, CreateError>> {
        ready(store_as_json(parse(&args))).boxed()
    }

    fn run(&self, input: RunInput) -> Run {
        match serde_json::from_slice::<HttpJob>(&input.bytes) {
            Ok(stored) => Run::Process(StartSpec {
                args: Subcommand::HttpRequest.args(),
                stdin: input.bytes.to_vec(),
                deadline: Some(Duration::from_millis(stored.timeout_ms).saturating_add(PROCESS_SLACK)),
                ..StartSpec::new(input.key, "/proc/self/exe")
            }),
            Err(error) => Run::not_started(&error.to_string()),
        }
    }
}

/// Validates the args of an `http-request`, and fills in the defaults.
fn parse(args: &JsonMap) -> Result<HttpJob, ArgError> {
    let url = text_arg(args, "url")?.trim_end_matches(['\r', '\n']).to_owned();
    let uri: Uri = url.parse().map_err(|error| ArgError::value("url", quoted(&url), error))?;
    if !matches!(uri.scheme_str(), Some("http" | "https")) || uri.host().is_none_or(str::is_empty) {
        return Err(ArgError::value("url", quoted(&url), "expected http://host/path or https://host/path"));
    }

    let method = optional_text_arg(args, "method")?.unwrap_or_else(|| "GET".to_owned());
    let parsed_method = Method::from_bytes(method.as_bytes());
    let parsed_method = parsed_method.map_err(|error| ArgError::value("method", quoted(&method), error))?;
    let mut headers = headers(args)?;
    let body = optional_body(args, &mut headers);
    if body.is_some() && matches!(parsed_method, Method::HEAD | Method::CONNECT) {
        return Err(ArgError::value("body", "set", format!("a {method} has none")));
    }

    let timeout_ms = timeout_arg(args, TIMEOUT, TIMEOUT_MAX)?;
    let expected_status = match optional_text_arg(args, "expectedStatus")? {
        None => ExpectedStatus::default(),
        Some(text) => {
            text.parse().map_err(|error| ArgError::value("expectedStatus", quoted(&text), error))?
        }
    };
    Ok(HttpJob { method, url, headers, body, expected_status, timeout_ms })
}

/// Encodes the arg `body`. A string stays as it is, and an object becomes a form if `Content-Type` says so. Any
/// other value becomes JSON, and adds its `Content-Type` to `headers` unless they have one.
fn optional_body(args: &JsonMap, headers: &mut BTreeMap<String, String>) -> Option<String> {
    let body = args.get("body").filter(|body| body.as_str() != "null")?;
    let text = body.to_text();
    let is_content_type = |name: &String| name.eq_ignore_ascii_case(header::CONTENT_TYPE.as_str());
    let is_form = headers
        .iter()
        .any(|(name, value)| is_content_type(name) && value.to_lowercase().starts_with(FORM_TYPE));
    if is_form && let Some(fields) = body.fields() {
        let mut form = url::form_urlencoded::Serializer::new(String::new());
        for (name, field) in fields.into_iter().filter(|(_, field)| field.as_str() != "null") {
            // A list repeats the name for each of its elements.
            let values = field.elements().unwrap_or_else(|_| vec![field]);
            form.extend_pairs(values.iter().map(|value| (&*name, value.to_plain())));
        }
        return Some(form.finish());
    }

    let is_json = text.is_none();
    if is_json && !headers.keys().any(is_content_type) {
        headers.insert("Content-Type".to_owned(), "application/json".to_owned());
    }
    Some(text.unwrap_or_else(|| body.as_str().to_owned()))
}

/// Parses the arg `headers`: an object, or `Name: value` lines. Rejects invalid names and values, duplicates, and
/// the headers that follow from the body.
fn headers(args: &JsonMap) -> Result<BTreeMap<String, String>, ArgError> {
    let given: Vec<(String, String)> = match args.get("headers").map(JsonText::to_value) {
        None | Some(Value::Null) => Vec::new(),
        Some(Value::Object(fields)) => fields
            .into_iter()
            .map(|(name, value)| match value {
                // A secret from a file ends with a line ending.
                Value::String(text) => Ok((name, text.trim_end_matches(['\r', '\n']).to_owned())),
                Value::Number(_) | Value::Bool(_) => Ok((name, value.to_string())),
                other => Err(ArgError::HeaderNotText(name, other)),
            })
            .collect::<Result<_, _>>()?,
        Some(Value::String(lines)) => lines
            .lines()
            .filter(|line| !line.trim().is_empty())
            .map(|line| match line.split_once(':') {
                Some((name, value)) => Ok((name.trim().to_owned(), value.trim().to_owned())),
                None => Err(ArgError::HeaderLine(quoted(line))),
            })
            .collect::<Result<_, _>>()?,
        Some(other) => {
            return Err(ArgError::value("headers", other, "expected an object or \"Name: value\" lines"));
        }
    };

    let mut seen = BTreeSet::new();
    for (name, value) in &given {
        let header_name = HeaderName::from_bytes(name.as_bytes());
        let header_name = header_name
            .map_err(|error| ArgError::content("headers", format!("{}: {error}", quoted(name))))?;
        if matches!(header_name, header::CONTENT_LENGTH | header::TRANSFER_ENCODING) {
            return Err(ArgError::HeaderOfBody(name.clone()));
        }
        let is_new = seen.insert(header_name.as_str().to_owned());
        if !is_new {
            return Err(ArgError::HeaderTwice(name.clone()));
        }
        HeaderValue::from_str(value)
            .map_err(|error| ArgError::content("headers", format!("{name}: {}: {error}", quoted(value))))?;
    }
    Ok(given.into_iter().collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::work::jobs::tests::{args, input};

    fn stored(object: &str) -> Result<HttpJob, String> {
        let created =
            HttpRequest.create(args(object)).now_or_never().unwrap().map_err(|error| error.to_string())?;
        Ok(serde_json::from_slice(&created.bytes).unwrap())
    }

    #[test]
    fn args_have_defaults() {
        let stored = stored(r#"{"url":"http://localhost:1/x"}"#).unwrap();
        assert_eq!((&*stored.method, stored.timeout_ms, stored.body), ("GET", 30_000, None));
        assert_eq!(stored.expected_status, ExpectedStatus::default());
    }

    #[test]
    fn headers_are_an_object_or_lines() {
        let expected =
            BTreeMap::from([("Accept".to_owned(), "*/*".to_owned()), ("X-N".to_owned(), "5".to_owned())]);
        let object = stored(r#"{"url":"http://h","headers":{"Accept":"*/*","X-N":5}}"#).unwrap();
        assert_eq!(object.headers, expected);
        let lines = stored(r#"{"url":"http://h","headers":"Accept: */*\n\nX-N:5"}"#).unwrap();
        assert_eq!(lines.headers, expected);
    }

    #[test]
    fn a_body_is_text_or_json() {
        let body = |value: &str| stored(&format!(r#"{{"url":"http://h","body":{value}}}"#)).unwrap().body;
        assert_eq!(body(r#""a b""#).as_deref(), Some("a b"));
        assert_eq!(body(r#"{"a":[1,2.5]}"#).as_deref(), Some(r#"{"a":[1,2.5]}"#));
        assert_eq!(body("null"), None);
        let form = format!(r#"{{"a":[1,"b&c"],"d":null}},"headers":{{"content-type":"{FORM_TYPE}"}}"#);
        assert_eq!(body(&form).as_deref(), Some("a=1&a=b%26c"));
    }

    #[test]
    fn a_json_body_has_its_content_type_unless_the_headers_have_one() {
        let types = |rest: &str| {
            let headers = stored(&format!(r#"{{"url":"http://h",{rest}}}"#)).unwrap().headers;
            headers.into_iter().map(|(name, value)| format!("{name}: {value}")).collect::<Vec<_>>()
        };
        assert_eq!(types(r#""body":{"a":1}"#), ["Content-Type: application/json"]);
        assert_eq!(
            types(r#""body":[1],"headers":{"Accept":"x"}"#),
            ["Accept: x", "Content-Type: application/json"]
        );
        assert_eq!(
            types(r#""body":{"a":1},"headers":{"content-TYPE":"application/ld+json"}"#),
            ["content-TYPE: application/ld+json"]
        );
        // The type of a string is unknown.
        assert_eq!(types(r#""body":"{}""#), [""; 0]);
        assert_eq!(types(r#""body":null"#), [""; 0]);
    }

    #[test]
    fn errors_name_the_arg_and_the_mistake() {
        let cases = [
            ("{}", "required arg url is not set"),
            (r#"{"url":"/x"}"#, "expected http://host/path"),
            (r#"{"url":"ftp://h/x"}"#, "expected http://host/path"),
            (r#"{"url":"http://h h"}"#, "arg url is"),
            (r#"{"url":"http://h","method":"GE T"}"#, "arg method is"),
            (r#"{"url":"http://h","timeout":"soon"}"#, "arg timeout is"),
            (r#"{"url":"http://h","timeout":"2h"}"#, "at most 1h"),
            (r#"{"url":"http://h","timeout":"0s"}"#, "more than 0s"),
            (r#"{"url":"http://h","expectedStatus":"fine"}"#, "arg expectedStatus is"),
            (r#"{"url":"http://h","headers":"none"}"#, "Name: value"),
            (r#"{"url":"http://h","headers":{"a":[]}}"#, "expected text"),
            (r#"{"url":"http://h","headers":{"a b":"c"}}"#, "arg headers"),
            (r#"{"url":"http://h","headers":{"a":"c\nd"}}"#, r#"arg headers: a: "c\nd": "#),
            (r#"{"url":"http://h","headers":{"X-A":"b","x-a":"c"}}"#, "given twice"),
            (r#"{"url":"http://h","headers":"a: b\na: c"}"#, "given twice"),
            (r#"{"url":"http://h","headers":{"content-length":"5"}}"#, "cannot be set"),
            (r#"{"url":"http://h","headers":{"Transfer-Encoding":"chunked"}}"#, "cannot be set"),
            (r#"{"url":"http://h","method":"HEAD","body":"x"}"#, "a HEAD has none"),
            (r#"{"url":"http://h:1","method":"CONNECT","body":"x"}"#, "a CONNECT has none"),
        ];
        for (object, part) in cases {
            let error = stored(object).unwrap_err();
            assert!(error.contains(part), "{object}: {error}");
        }
    }

    #[test]
    fn a_try_is_a_process_of_this_program() {
        let bytes = HttpRequest
            .create(args(r#"{"url":"http://h","timeout":"2s"}"#))
            .now_or_never()
            .unwrap()
            .unwrap()
            .bytes;
        let Run::Process(spec) = HttpRequest.run(input(&bytes)) else { panic!("no process") };
        assert_eq!((spec.args, spec.stdin), (Subcommand::HttpRequest.args(), bytes.to_vec()));
        assert_eq!(spec.deadline, Some(Duration::from_secs(7)));
        assert!(matches!(HttpRequest.run(input(b"{}")), Run::Done(_)));
    }
}
