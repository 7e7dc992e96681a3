//! HTTP without Capstan's state: requests, responses, errors and limits. The lowest layer.

pub(crate) mod body_lease;
pub(crate) mod browsers;
pub(crate) mod encoding;
pub(crate) mod error;
pub(crate) mod go_escape;
pub(crate) mod headers;
pub(crate) mod json_body;
pub(crate) mod limits;
pub(crate) mod memory;
pub(crate) mod query;
pub(crate) mod quote;
pub(crate) mod request;
pub(crate) mod request_id;
pub(crate) mod response;
pub(crate) mod response_body;
pub(crate) mod times;
