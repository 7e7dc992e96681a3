//! The JSON under `/v1`, as Diego's Receptor of November 2015 wrote it: the order of fields, and whether
//! they are omitted or null.
//!
//! In bodies that callers send, a list that is null or missing is empty.

mod actual;
mod cell;
mod error;
mod event;
mod output;
mod rollout;
mod version;

pub use crate::{
    Action, DesiredLrp, DesiredLrpCreate, DesiredLrpUpdate, Download, EgressRule, EmitProgress,
    EnvironmentVariable, IcmpInfo, List, ModificationTag, PortRange, ResourceLimits, Routes, Run, Task,
    TaskCreate, TaskState, Timeout, Try, Upload,
};
pub use actual::{ActualLrp, ActualLrpState, PortMapping};
pub use cell::{Cell, CellCapacity};
pub use error::ErrorBody;
pub use event::{
    ACTUAL_LRP_CHANGED, ACTUAL_LRP_CREATED, ACTUAL_LRP_REMOVED, ActualLrpChange, ActualLrpEvent,
    DESIRED_LRP_CHANGED, DESIRED_LRP_CREATED, DESIRED_LRP_REMOVED, DesiredLrpChange, DesiredLrpEvent,
};
pub use output::{OutputEvent, OutputLine, OutputStream};
pub use rollout::Rollout;
pub use version::Version;
