//! What 0.5.0 added.

pub mod calls;
pub mod enums;
pub mod fields;
pub mod functions;
pub mod methods;
