//! Exhaustive matches of the enums in arguments, results and errors.

use std::time::Duration;

use capstan_client::{
    AddressError, Ca, CallError, Consistency, Precondition, Stream, Tried,
    cluster::{
        CellState, Course, ExecEnd, InstanceLine, LrpOutputRecord, LrpUpdateStep, MachineKind, MachineState,
        MemberRole, OutlineKind, Role, UpdateStage, Verdict, VolumeState, WaitReason,
    },
    doctor::Problem,
    receptor::{ActualLrpState, OutputStream, TaskState},
    spin_cycle::{ArgKind, State},
};

use crate::{any, is};

pub fn options() {
    match any::<Consistency>() {
        Consistency::Default | Consistency::Linearizable | Consistency::Stale => {}
    }
    match any::<Stream>() {
        Stream::Out | Stream::Err => {}
    }
    match any::<Ca>() {
        Ca::Hash(value) => is::<String>(value),
        Ca::Pem(value) => is::<Vec<u8>>(value),
    }
    match any::<Precondition>() {
        Precondition::None | Precondition::Absent => {}
        Precondition::Revision(value) => is::<u64>(value),
    }
}

pub fn errors() {
    match any::<AddressError>() {
        AddressError::None => {}
        AddressError::Malformed { address, reason } => is::<(String, String)>((address, reason)),
        AddressError::Authority { reason } => is::<String>(reason),
    }
    match any::<CallError>() {
        CallError::Unreachable { tried } => is::<Vec<Tried>>(tried),
        CallError::Refused { status, code, message, address } => {
            is::<(u16, Option<String>, String, String)>((status, code, message, address));
        }
        CallError::Timeout { waited, tried } => is::<(Duration, Vec<Tried>)>((waited, tried)),
        CallError::UnknownOutcome { waited, location, tried } => {
            is::<(Duration, Option<String>, Vec<Tried>)>((waited, location, tried));
        }
        CallError::Unreadable { status, address, source } => {
            is::<(u16, String, serde_json::Error)>((status, address, source));
        }
        CallError::Broken { tried } => is::<Vec<Tried>>(tried),
        CallError::Unsupported { address, parameter } => is::<(String, &'static str)>((address, parameter)),
        CallError::InvalidName { name } => is::<String>(name),
        // The enum is `#[non_exhaustive]`, but its variants are not.
        _ => {}
    }
}

pub fn machines() {
    match any::<CellState>() {
        CellState::Open
        | CellState::Silent
        | CellState::Evacuating
        | CellState::Away
        | CellState::Unknown => {}
    }
    match any::<MachineKind>() {
        MachineKind::Server | MachineKind::Worker => {}
    }
    match any::<MachineState>() {
        MachineState::Up
        | MachineState::Joining
        | MachineState::Restarting
        | MachineState::Unreachable
        | MachineState::Lost
        | MachineState::Draining
        | MachineState::Leaving
        | MachineState::Unknown => {}
    }
    match any::<MemberRole>() {
        MemberRole::Any | MemberRole::Learner | MemberRole::Leaving | MemberRole::Unknown => {}
    }
    match any::<Role>() {
        Role::Leader | Role::Follower | Role::Candidate | Role::Learner | Role::Stopped | Role::Unknown => {}
    }
    match any::<VolumeState>() {
        VolumeState::New
        | VolumeState::Used
        | VolumeState::Removing
        | VolumeState::Lost
        | VolumeState::Unknown => {}
    }
}

pub fn problems() {
    match any::<Problem>() {
        Problem::NoMajority
        | Problem::NoLeader
        | Problem::TooFewVoters
        | Problem::EvenVoters
        | Problem::OneZone
        | Problem::SilentNode
        | Problem::BlockedVoter
        | Problem::WrongClock
        | Problem::DiskFills
        | Problem::SlowDisk
        | Problem::StateDiffers
        | Problem::Bug
        | Problem::VersionHeld
        | Problem::VersionBlocked
        | Problem::PlainHttp
        | Problem::CertificateExpires
        | Problem::AuthOff
        | Problem::NoBackups
        | Problem::OldBackup
        | Problem::NotReleased
        | Problem::Drained
        | Problem::WaitingRequests
        | Problem::UnplacedInstances
        | Problem::UncheckedNode
        | Problem::WorkIsAdmin
        | Problem::StateNearlyFull
        | Problem::MonitoringReadsRequests
        | Problem::MissedSchedule
        | Problem::StrandedLrp
        | Problem::LostVolume
        | Problem::PullFails
        | Problem::UnreachableWorkers
        | Problem::WorkerBrake
        | Problem::WorkerAlarm
        | Problem::WorkerBinary
        | Problem::UnmatchedJobs
        | Problem::ManyServers
        | Problem::Alarm => {}
    }
}

pub fn requests() {
    match any::<OutlineKind>() {
        OutlineKind::Job | OutlineKind::Sequence | OutlineKind::Repeat | OutlineKind::Unknown => {}
    }
    match any::<WaitReason>() {
        WaitReason::Jobs
        | WaitReason::Slot
        | WaitReason::Parallel
        | WaitReason::Retry
        | WaitReason::Approval
        | WaitReason::Node
        | WaitReason::Pause
        | WaitReason::Lock
        | WaitReason::Limit
        | WaitReason::Start
        | WaitReason::Machine
        | WaitReason::Unknown => {}
    }
    match any::<ArgKind>() {
        ArgKind::Required | ArgKind::Optional | ArgKind::Static => {}
    }
    match any::<State>() {
        State::Unknown
        | State::Pending
        | State::Running
        | State::Complete
        | State::Fail
        | State::Reserved
        | State::Stopped
        | State::Suspended => {}
    }
}

pub fn processes() {
    match any::<Course>() {
        Course::Runs | Course::Waits | Course::Complete | Course::Replaced => {}
        Course::Failed { reason } => is::<&str>(reason),
    }
    match any::<LrpUpdateStep>() {
        LrpUpdateStep::Begun
        | LrpUpdateStep::Waiting
        | LrpUpdateStep::Promoted
        | LrpUpdateStep::Complete
        | LrpUpdateStep::Failed
        | LrpUpdateStep::Unknown => {}
    }
    match any::<Verdict>() {
        Verdict::Fits
        | Verdict::Full
        | Verdict::Rootfs
        | Verdict::Silent
        | Verdict::Evacuating
        | Verdict::Pinned
        | Verdict::Port
        | Verdict::Labels
        | Verdict::PerCell
        | Verdict::Unknown => {}
    }
    match any::<UpdateStage>() {
        UpdateStage::Canaries
        | UpdateStage::Waiting
        | UpdateStage::Rolling
        | UpdateStage::Reverting
        | UpdateStage::Complete
        | UpdateStage::Halted
        | UpdateStage::Unknown => {}
    }
    match any::<ActualLrpState>() {
        ActualLrpState::Unclaimed
        | ActualLrpState::Claimed
        | ActualLrpState::Running
        | ActualLrpState::Crashed
        | ActualLrpState::Invalid => {}
    }
    match any::<TaskState>() {
        TaskState::Pending
        | TaskState::Running
        | TaskState::Completed
        | TaskState::Resolving
        | TaskState::Invalid => {}
    }
}

pub fn output() {
    match any::<ExecEnd>() {
        ExecEnd::ExitCode(value) => is::<u8>(value),
        ExecEnd::Failure(value) => is::<String>(value),
    }
    match any::<LrpOutputRecord>() {
        LrpOutputRecord::Unknown => {}
        LrpOutputRecord::Line(value) => is::<InstanceLine>(value),
        LrpOutputRecord::Unreadable { index, node, message } => {
            is::<(u32, u64, String)>((index, node, message));
        }
        LrpOutputRecord::Readable { index, node } => is::<(u32, u64)>((index, node)),
        LrpOutputRecord::Truncated { next_index } => is::<u32>(next_index),
        LrpOutputRecord::Cursor { cursor } => is::<String>(cursor),
    }
    match any::<OutputStream>() {
        OutputStream::Stdout | OutputStream::Stderr => {}
    }
}
