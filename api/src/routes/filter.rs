//! Builds warp's filters for the paths and methods in the table.
//!
//! `or` tries filters one after the other, at some 600 instructions each. So the filters form a tree of path
//! segments, and an HTTP request meets only the siblings that come before its own segments.

use std::{cmp::Reverse, convert::Infallible, sync::Arc};

use capstan_model::{
    auth::{Operation, projects::ObjectKind},
    machine::state::State,
};
use http::{HeaderValue, Method};
use warp::{Filter, Rejection, filters::BoxedFilter, path::FullPath};

use super::{Route, RouteWork, all};
use crate::{
    context::auth::{permission::Permission, scoped::ProjectAccess},
    http::{
        error::InputError,
        request::{ApiFamily, decode_segment},
    },
};

/// The route of an HTTP request, with the parameters in its path.
pub(crate) struct RouteMatch {
    pub(crate) route: &'static Route,
    /// As sent. Unused ones are empty.
    pub(crate) params: [String; 2],
}

impl RouteMatch {
    /// Returns the permission that the HTTP request needs, which is usually that of its route. The exception is the
    /// removal of a volume: the volume's project may allow it to callers other than admins.
    pub(crate) fn permission(&self, state: &State) -> Permission {
        match (self.route.permission, self.route.scoped) {
            (Permission::Granted(Operation::Administer), ProjectAccess::Path(ObjectKind::Volume)) => {
                let volume = decode_segment(&self.params[0]).unwrap_or_default();
                Permission::Granted(Operation::to_remove_volume(state, &volume))
            }
            (permission, _) => permission,
        }
    }
}

/// The route that an HTTP request matches, or why none does. The errors are [`InputError::UnknownRoute`] and
/// [`InputError::MethodNotAllowed`]. They are not rejections, because they get the checks of any other request. Boxed,
/// because every filter moves this value.
pub(crate) type RoutingResult = Result<RouteMatch, Box<InputError>>;

type Matcher = BoxedFilter<(RoutingResult,)>;

/// Matches every HTTP request.
pub(crate) fn filter() -> impl Filter<Extract = (RoutingResult,), Error = Infallible> + Clone {
    let unknown = warp::any().map(|| Err(Box::new(InputError::UnknownRoute)));
    tree(&all().collect::<Vec<_>>(), 0).or(unknown).unify()
}

/// Builds the filter that matches the rest of a path, for routes that share their first `depth` segments. It groups
/// them by their next segment, and tries one group after the other.
fn tree(routes: &[&'static Route], depth: usize) -> Matcher {
    let next_segment = |route: &Route| match route.path.split_terminator('/').nth(depth + 1) {
        Some(segment) if segment.starts_with('{') => NextSegment::Parameter,
        Some(segment) => NextSegment::Fixed(segment),
        None => NextSegment::End,
    };
    let mut branches: Vec<(NextSegment, Vec<&'static Route>)> = Vec::new();
    for route in routes {
        match branches.iter_mut().find(|(segment, _)| *segment == next_segment(route)) {
            Some((_, routes)) => routes.push(route),
            None => branches.push((next_segment(route), vec![route])),
        }
    }

    // A fixed segment takes precedence over a parameter. Among fixed ones, branches with only local routes (such as
    // `/health` and `/metrics`) come last, because they are called rarely.
    branches.sort_by_key(|(segment, routes)| match segment {
        NextSegment::Fixed(_) => (0, Reverse(routes.iter().any(|route| route.work != RouteWork::Local))),
        NextSegment::Parameter => (1, Reverse(false)),
        NextSegment::End => (2, Reverse(false)),
    });

    // Chain the branches from the back, so that the first one is tried first.
    let matcher = branches.into_iter().rev().fold(None, |later_branches, (segment, routes)| {
        Some(match segment {
            NextSegment::Fixed(name) => {
                or_else(warp::path(name).and(tree(&routes, depth + 1)), later_branches)
            }
            NextSegment::Parameter => or_else(parameter(&routes, depth), later_branches),
            NextSegment::End => or_else(end(routes), later_branches),
        })
    });
    matcher.expect("a branch has routes")
}

#[derive(PartialEq, Eq)]
enum NextSegment {
    Fixed(&'static str),
    Parameter,
    End,
}

fn or_else<F>(first: F, others: Option<Matcher>) -> Matcher
where
    F: Filter<Extract = (RoutingResult,), Error = Rejection> + Send + Sync + 'static,
{
    match others {
        Some(others) => first.or(others).unify().boxed(),
        None => first.boxed(),
    }
}

/// Builds the filter for routes whose segment at `depth` is a parameter. It matches the rest of the path, and stores
/// the segment in the parameters of the match.
fn parameter(
    routes: &[&'static Route],
    depth: usize,
) -> impl Filter<Extract = (RoutingResult,), Error = Rejection> + use<> {
    // The number of parameters before this one.
    let position =
        routes[0].path.split('/').take(depth + 1).filter(|segment| segment.starts_with('{')).count();
    let is_receptor = routes[0].api_family() == ApiFamily::Receptor;
    warp::path::param().and(tree(routes, depth + 1)).map(move |param: String, matched: RoutingResult| {
        // Diego's router decodes parameters before it matches them, and none may have a slash.
        if is_receptor && has_slash(&param) {
            return Err(Box::new(InputError::UnknownRoute));
        }
        let mut route_match = matched?;
        route_match.params[position] = param;
        Ok(route_match)
    })
}

/// Matches the end of a path, and the method.
fn end(routes: Vec<&'static Route>) -> impl Filter<Extract = (RoutingResult,), Error = Rejection> + Clone {
    let api_family = routes[0].api_family();
    let routes = Arc::<[_]>::from(routes);
    warp::path::end().and(warp::path::full()).and(warp::method()).map(
        move |path: FullPath, method: Method| {
            // warp ignores a trailing slash, but our paths are literal.
            let has_trailing_slash = path.as_str().ends_with('/');
            let routes_of_path =
                || routes.iter().copied().filter(|route| route.path.ends_with('/') == has_trailing_slash);
            // Spin Cycle knows no HEAD.
            let is_head = method == Method::HEAD && api_family != ApiFamily::SpinCycle;
            let method = if is_head { "GET" } else { method.as_str() };
            match routes_of_path().find(|route| route.method == method) {
                Some(route) => Ok(RouteMatch { route, params: Default::default() }),
                None if routes_of_path().next().is_none() => Err(Box::new(InputError::UnknownRoute)),
                None => {
                    Err(Box::new(InputError::MethodNotAllowed { allow: allow(routes_of_path(), api_family) }))
                }
            }
        },
    )
}

/// Whether a parameter contains a percent-encoded slash.
fn has_slash(param: &str) -> bool {
    param.as_bytes().windows(3).any(|escape| escape.eq_ignore_ascii_case(b"%2f"))
}

/// The methods of a path, as the router of its API lists them.
fn allow(routes: impl Iterator<Item = &'static Route>, api_family: ApiFamily) -> HeaderValue {
    let shown = |route: &Route| match route.method {
        "GET" if api_family == ApiFamily::Receptor => "HEAD, GET",
        method => method,
    };
    let methods: Vec<&str> = routes.map(shown).collect();
    HeaderValue::try_from(methods.join(", ")).expect("method names are legal in a header")
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use hyper::service::Service;
    use hyper_util::service::TowerToHyperService;

    use super::*;

    fn found(method: &str, path: &str) -> Result<(&'static str, [String; 2]), InputError> {
        let (sender, receiver) = std::sync::mpsc::channel();
        let note = move |matched| sender.send(matched).map(|()| "").unwrap();
        let request = http::Request::builder().method(method).uri(path).body(String::new()).unwrap();
        let service = TowerToHyperService::new(warp::service(filter().map(note)));
        service.call(request).now_or_never().expect("matching waits for nothing").unwrap();
        receiver.recv().unwrap().map(|found| (found.route.id, found.params)).map_err(|error| *error)
    }

    #[test]
    fn every_route_has_a_path_that_leads_to_it() {
        for route in all() {
            let path = route.example_path();
            let (id, params) = found(route.method, &path).unwrap_or_else(|error| panic!("{path}: {error}"));
            assert_eq!(id, route.id, "{} {path}", route.method);
            let count = params.iter().filter(|param| !param.is_empty()).count();
            assert_eq!(count, route.segments().count(), "{path}");
        }
    }

    #[test]
    fn paths_name_routes_and_parameters_stay_as_sent() {
        let cases = [
            ("PUT", "/cluster/v1/variables/a", "put_variable", ["a", ""]),
            ("HEAD", "/cluster/v1/variables/a%20", "get_variable", ["a%20", ""]),
            ("GET", "/cluster/v1/variables/a%2Fb", "get_variable", ["a%2Fb", ""]),
            ("GET", "/cluster/v1/requests/export", "export_requests", ["", ""]),
            ("GET", "/cluster/v1/requests/x", "show_request", ["x", ""]),
            // A parameter may equal the fixed segment of another path.
            ("POST", "/cluster/v1/requests/export/retry", "retry_request", ["export", ""]),
            ("POST", "/cluster/v1/requests/x/jobs/y/approve", "approve_job", ["x", "y"]),
            ("POST", "/cluster/v1/requests/x/jobs/y/reject", "reject_job", ["x", "y"]),
            ("GET", "/cluster/v1/requests/x/jobs/y/output", "get_job_output", ["x", "y"]),
            ("POST", "/cluster/v1/nodes/2/undrain", "undrain_node", ["2", ""]),
            ("GET", "/cluster/v1/specs/current", "get_specs", ["current", ""]),
            ("HEAD", "/health", "health", ["", ""]),
            ("GET", "/version", "spin_cycle_version", ["", ""]),
            ("GET", "/api/v1/requests/x/log", "get_log", ["x", ""]),
            ("GET", "/api/v1/requests/x/log/y", "get_job_log", ["x", "y"]),
            ("PUT", "/api/v1/job-chains/resume/stop", "stop_job_chain", ["resume", ""]),
            ("HEAD", "/v1/desired_lrps", "list_desired_lrps", ["", ""]),
            ("GET", "/v1/desired_lrps/a%20b", "get_desired_lrp", ["a%20b", ""]),
            ("DELETE", "/v1/actual_lrps/p/index/x", "kill_actual_lrp", ["p", "x"]),
            ("GET", "/v1/actual_lrps/p/index/0/logs", "get_output", ["p", "0"]),
            ("GET", "/", "open_ui", ["", ""]),
            ("GET", "/ui/", "show_home", ["", ""]),
            ("GET", "/ui/live", "follow_page", ["", ""]),
            ("GET", "/ui/lives", "show_page", ["lives", ""]),
            ("GET", "/ui/requests/x%2F", "show_object", ["requests", "x%2F"]),
            ("GET", "/ui/assets/x", "get_asset", ["x", ""]),
        ];
        for (method, path, id, params) in cases {
            assert_eq!(found(method, path).ok(), Some((id, params.map(str::to_owned))), "{method} {path}");
        }
    }

    #[test]
    fn a_path_is_taken_literally() {
        let paths = [
            "*",
            "//",
            "/ui//",
            "/health/",
            "/ui/requests/",
            "/ui/requests/x/y",
            "/version/",
            "//v1/cells",
            "/api",
            "/api/v1/",
            "/api/v1/requests/",
            "/api/v1/requests/x/",
            "/api/v1/requests/x/log/",
            "/cluster/v1",
            "/cluster/v1/variables/",
            "/cluster/v1/variables/a/b",
            "/cluster/v1/requests//retry",
            "/cluster/v1/requests/x/jobs//approve",
            "/cluster/v1/nodes/2/stop",
            "/cluster/v1/specs/current/revert/x",
            "/v1",
            "/v1/nope",
            "/v1/desired_lrps/",
            "/v1/desired_lrps/p/",
            "/v1/desired_lrps/p/x",
            "/v1/desired_lrps/a%2Fb",
            "/v1/desired_lrps/a%2fb",
            "/v1/Desired_lrps",
            "/v1/actual_lrps/p/index",
            "/v1/actual_lrps/p/index/",
            "/v1/actual_lrps//index/0",
            "/v1/domains/",
            "/v1//desired_lrps",
            "/a/b/c/d/e/f/g/h/i/j/k",
        ];
        for path in paths {
            assert!(matches!(found("GET", path), Err(InputError::UnknownRoute)), "{path}");
        }
    }

    #[test]
    fn a_wrong_method_is_answered_with_the_right_ones() {
        let cases = [
            ("POST", "/cluster/v1/variables/a", "PUT, GET, DELETE"),
            ("GET", "/cluster/v1/settings/a", "PUT"),
            ("POST", "/cluster/v1/requests/export", "GET"),
            ("PUT", "/api/v1/requests", "POST, GET"),
            ("HEAD", "/api/v1/requests", "POST, GET"),
            ("PUT", "/api/v1/requests/x/log", "GET, POST"),
            ("OPTIONS", "/version", "GET"),
            ("PATCH", "/v1/desired_lrps", "POST, HEAD, GET"),
            ("PATCH", "/v1/desired_lrps/x", "HEAD, GET, PUT, DELETE"),
            ("OPTIONS", "/v1/domains", "HEAD, GET"),
            ("GET", "/v1/domains/d", "PUT"),
            ("HEAD", "/v1/auth_cookie", "POST"),
        ];
        for (method, path, expected) in cases {
            let Err(InputError::MethodNotAllowed { allow }) = found(method, path) else {
                panic!("{method} {path}");
            };
            assert_eq!(allow, expected, "{method} {path}");
        }
    }
}
