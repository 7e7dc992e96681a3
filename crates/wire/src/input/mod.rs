//! Reads strings that people type. The command line and the web UI accept the same forms.

pub mod arg;
pub mod search;
pub mod when;
