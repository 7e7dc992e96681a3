//! Every variant of the new enums. The enums may gain variants, but their variants may not gain fields.

use std::{io, path::PathBuf};

use capstan_client::{
    CallError, PushError,
    cluster::{CertificateIssuer, CrashCause, PlacementErrorKind, SearchContext, VolumeTransferKind},
    receptor::OutputEvent,
};

use crate::{any, is};

pub fn with_fields() {
    match any::<PushError>() {
        PushError::Call(value) => is::<CallError>(value),
        PushError::File { path, error } => is::<(PathBuf, io::Error)>((path, error)),
        _ => {}
    }
    match any::<OutputEvent>() {
        OutputEvent::Creating | OutputEvent::Created | OutputEvent::Unknown => {}
        OutputEvent::Exited { status } => is::<i32>(status),
        OutputEvent::CheckFailed { reason } => is::<String>(reason),
        _ => {}
    }
}

pub fn without_fields() {
    is::<&[CertificateIssuer]>(&[
        CertificateIssuer::Acme,
        CertificateIssuer::Internal,
        CertificateIssuer::Own,
    ]);
    is::<&[CrashCause]>(&[CrashCause::NoKey, CrashCause::Unknown]);
    is::<&[PlacementErrorKind]>(&[
        PlacementErrorKind::Resources,
        PlacementErrorKind::Labels,
        PlacementErrorKind::Other,
    ]);
    is::<&[SearchContext]>(&[SearchContext::Near, SearchContext::Separator]);
    is::<&[VolumeTransferKind]>(&[
        VolumeTransferKind::Export,
        VolumeTransferKind::LiveExport,
        VolumeTransferKind::Import,
        VolumeTransferKind::Move,
        VolumeTransferKind::Create,
    ]);
}
