//! Operations on requests.

pub(crate) mod create_body;
pub(crate) mod detail;
pub(crate) mod filters;
pub(crate) mod outline;
pub(crate) mod shapes;
pub(crate) mod tries;
