//! Diego's own access rules for `/v1`: a password, and calls from pages of other sites. Both are off by
//! default, and the cluster's tokens ([`crate::context::auth`]) work in addition.

mod basic;
mod cors;

use http::Method;

use crate::http::{request::RequestHead, response::Response};

pub use self::basic::Credentials;
pub(crate) use self::basic::{cookie, cookie_of};

/// The basic authentication and CORS settings of `/v1`, the API that is compatible with Cloud Foundry's Diego.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Access {
    /// A name and password that work like a token with the roles `read` and `lrps:write`. With them, calls
    /// under `/v1` always need credentials.
    pub credentials: Option<Credentials>,
    /// Whether browsers may call from pages of any site.
    pub cors: bool,
}

impl Access {
    /// Responds to a preflight for any path and any caller.
    pub(crate) fn preflight(&self, head: &RequestHead<'_>) -> Option<Response> {
        (self.cors && *head.method == Method::OPTIONS).then(|| cors::preflight(head.headers))
    }

    /// The configured name, if the call has its credentials.
    pub(crate) fn configured_caller(&self, head: &RequestHead<'_>) -> Option<&str> {
        let credentials = self.credentials.as_ref()?;
        credentials.are_in(head.headers).then_some(credentials.username.as_str())
    }

    /// Whether every call needs credentials.
    pub(crate) fn requires_password(&self) -> bool {
        self.credentials.is_some()
    }

    /// Adds the headers that let the calling page read the response.
    pub(crate) fn add_cors_headers(&self, head: &RequestHead<'_>, response: &mut Response) {
        if self.cors {
            cors::allow_origin(head.headers, response);
        }
    }
}
