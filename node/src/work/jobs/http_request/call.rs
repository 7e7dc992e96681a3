//! The process of an `http-request`. It reads the description of the call from standard input, and makes the
//! call. The body of the response goes to standard output.

use std::{
    fmt,
    io::{self, Read, Write},
    process::ExitCode,
    time::{Duration, Instant},
};

use capstan_container::http_client;
use ureq::{
    Agent, AsSendBody,
    http::{Request, Response, header},
};

use super::{HttpJob, credentials::AuthenticatedUrl, redirect};
use crate::work::helper;

/// The most bytes of a response that are read. The output of the job keeps the last of them.
const BODY_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// The most redirections that one call follows.
const REDIRECTS_MAX: u32 = 10;

/// Runs `capstan __http-request`. Exits with 0 if the status is an expected one, else with 1 and the reason
/// in the file that `CAPSTAN_RESULT` names.
pub fn main() -> ExitCode {
    helper::serve(|job| helper::end_job(run(&job)))
}

/// Sends the request, copies the body of the response to standard output, and writes its status to the outputs of
/// the step. Fails if the status is not an expected one.
fn run(job: &HttpJob) -> Result<(), String> {
    let target = AuthenticatedUrl::of(&job.url);
    let response = call(job, &target)?;
    let status = response.status();
    copy_body(response)?;
    if let Some(path) = std::env::var_os(crate::work::launch::OUTPUT) {
        let written = std::fs::write(path, format!("status:={}\n", status.as_u16()));
        written.map_err(|error| format!("cannot write the outputs: {error}"))?;
    }
    if job.expected_status.contains(status.as_u16()) {
        Ok(())
    } else {
        Err(format!("{} {}: got {status}, expected {}", job.method, target.url, job.expected_status))
    }
}

/// Sends the request, and returns the last response. Follows redirections, unless the job expects one.
fn call(job: &HttpJob, target: &AuthenticatedUrl<'_>) -> Result<Response<ureq::Body>, String> {
    let started = Instant::now();
    let timeout = Duration::from_millis(job.timeout_ms);
    let failed = |error: &dyn fmt::Display| format!("{} {}: {error}", job.method, target.url);
    let agent = Agent::new_with_config(
        http_client::config().max_redirects(0).allow_non_standard_methods(true).build(),
    );

    let request = request(job, target).map_err(|error| failed(&error))?;
    let mut response = match &job.body {
        Some(body) => send(&agent, request.clone().map(|()| body.as_str()), timeout),
        None => send(&agent, request.clone(), timeout),
    }
    .map_err(|error| failed(&error))?;

    if !job.expected_status.contains_redirection() {
        let mut last_request = request;
        let mut redirects = 0;
        loop {
            // Only the first request has a body.
            let had_body = job.body.is_some() && redirects == 0;
            let redirected =
                redirect::after(&last_request, had_body, &response).map_err(|error| failed(&error))?;
            let Some(next_request) = redirected else { break };
            if redirects == REDIRECTS_MAX {
                return Err(failed(&format_args!("redirected more than {REDIRECTS_MAX} times")));
            }
            redirects += 1;
            let time_left = timeout.saturating_sub(started.elapsed());
            response = send(&agent, next_request.clone(), time_left).map_err(|error| failed(&error))?;
            last_request = next_request;
        }
    }

    eprintln!(
        "{} {}: {} after {} ms",
        job.method,
        target.url,
        response.status(),
        started.elapsed().as_millis()
    );
    Ok(response)
}

/// Builds the first request, without its body. An `Authorization` header of the job takes precedence over the
/// credentials in the URL.
fn request(job: &HttpJob, target: &AuthenticatedUrl<'_>) -> Result<Request<()>, http::Error> {
    let mut request = Request::builder().method(job.method.as_str()).uri(&*target.url);
    for (name, value) in &job.headers {
        request = request.header(name, value);
    }
    let is_authorization = |name: &String| name.eq_ignore_ascii_case(header::AUTHORIZATION.as_str());
    if let Some(authorization) = &target.authorization
        && !job.headers.keys().any(is_authorization)
    {
        request = request.header(header::AUTHORIZATION, authorization);
    }
    request.body(())
}

/// Sends one request. `time_left` is the time limit for the whole call, the body of the response included.
fn send(
    agent: &Agent,
    request: Request<impl AsSendBody>,
    time_left: Duration,
) -> Result<Response<ureq::Body>, ureq::Error> {
    agent.run(agent.configure_request(request).timeout_global(Some(time_left)).build())
}

/// Copies up to [`BODY_BYTES_MAX`] of the body to standard output, and warns if there is more.
fn copy_body(response: Response<ureq::Body>) -> Result<(), String> {
    let mut body = response.into_body().into_reader().take(BODY_BYTES_MAX);
    let mut stdout = io::stdout().lock();
    io::copy(&mut body, &mut stdout).map_err(|error| format!("cannot read the response: {error}"))?;
    let is_cut = body.limit() == 0 && body.into_inner().read(&mut [0]).is_ok_and(|count| count > 0);
    if is_cut {
        eprintln!("warning: the response has more than {BODY_BYTES_MAX} bytes; the output lacks the rest");
    }
    stdout.flush().map_err(|error| format!("cannot write the response: {error}"))
}
