//! Finds the route of a call.
//!
//! The paths of all routes form a tree of segments, so more routes do not make calls slower.

use std::{collections::BTreeMap, sync::LazyLock};

use http::{HeaderValue, Method};

use super::{Route, all};
use crate::http::{
    call::{Params, Surface},
    error::InputError,
};

static PATHS: LazyLock<Branch> = LazyLock::new(|| {
    let mut root = Branch::default();
    all().for_each(|route| root.add(route));
    root
});

/// A branch of the tree: all paths with the same first segments.
#[derive(Default)]
struct Branch {
    /// The branches after a fixed segment.
    fixed: BTreeMap<&'static str, Self>,
    /// The branch after a parameter.
    any: Option<Box<Self>>,
    /// The methods of the path that ends here, in the order of the table.
    routes: Vec<&'static Route>,
}

/// The route of a call, with the parameters in its path.
#[derive(Clone, Copy)]
pub(crate) struct Found<'p> {
    pub(crate) route: &'static Route,
    pub(crate) params: Params<'p>,
}

///
/// # Errors
/// [`InputError::UnknownRoute`] when the path has no method at all, else [`InputError::MethodNotAllowed`].
pub(crate) fn find<'p>(method: &Method, path: &'p str) -> Result<Found<'p>, InputError> {
    let surface = Surface::of(path);
    let segments = path.strip_prefix('/').ok_or(InputError::UnknownRoute)?;
    let mut params = Params::default();
    let routes = PATHS.find(Some(segments), &mut params, 0).ok_or(InputError::UnknownRoute)?;
    // Diego's router decodes parameters before it matches them, and none may have a slash.
    if surface == Surface::Receptor && params.into_iter().any(has_slash) {
        return Err(InputError::UnknownRoute);
    }
    // Spin Cycle knows no HEAD.
    let is_head = *method == Method::HEAD && surface != Surface::SpinCycle;
    let wanted = if is_head { "GET" } else { method.as_str() };
    match routes.iter().find(|route| route.method == wanted) {
        Some(route) => Ok(Found { route, params }),
        None => Err(InputError::MethodNotAllowed { allow: allow(routes, surface) }),
    }
}

impl Branch {
    fn add(&mut self, route: &'static Route) {
        let branch = route.path.split('/').skip(1).fold(self, |branch, segment| {
            if segment.starts_with('{') {
                branch.any.get_or_insert_default().as_mut()
            } else {
                branch.fixed.entry(segment).or_default()
            }
        });
        branch.routes.push(route);
    }

    /// Finds the routes for `rest`, the unread part of a path, and stores its parameters from index `at` on.
    /// A fixed segment takes precedence over a parameter, which is never empty.
    fn find<'p>(
        &self,
        rest: Option<&'p str>,
        params: &mut Params<'p>,
        at: usize,
    ) -> Option<&[&'static Route]> {
        let Some(rest) = rest else { return Some(&*self.routes).filter(|routes| !routes.is_empty()) };
        let (segment, rest) = match rest.split_once('/') {
            Some((segment, rest)) => (segment, Some(rest)),
            None => (rest, None),
        };
        if let Some(routes) = self.fixed.get(segment).and_then(|branch| branch.find(rest, params, at)) {
            return Some(routes);
        }
        let any = self.any.as_ref().filter(|_| !segment.is_empty())?;
        let routes = any.find(rest, params, at + 1)?;
        params[at] = segment;
        Some(routes)
    }
}

fn has_slash(param: &str) -> bool {
    param.as_bytes().windows(3).any(|escape| escape.eq_ignore_ascii_case(b"%2f"))
}

/// The methods of a path, as the router of its surface lists them.
fn allow(routes: &[&Route], surface: Surface) -> HeaderValue {
    let shown = |route: &&Route| match route.method {
        "GET" if surface == Surface::Receptor => "HEAD, GET",
        method => method,
    };
    let methods: Vec<&str> = routes.iter().map(shown).collect();
    HeaderValue::try_from(methods.join(", ")).expect("method names are legal in a header")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found<'p>(method: &str, path: &'p str) -> Result<(&'static str, Params<'p>), InputError> {
        find(&method.parse().unwrap(), path).map(|found| (found.route.id, found.params))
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
            assert_eq!(found(method, path).ok(), Some((id, params)), "{method} {path}");
        }
    }

    #[test]
    fn a_path_is_taken_literally() {
        let paths = [
            "*",
            "",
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
