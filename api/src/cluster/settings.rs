//! `/cluster/v1/settings`: the settings that all nodes share.

use bytes::Bytes;
use capstan_model::{
    cluster::settings::Setting,
    machine::{command::Command, state::State},
};
use capstan_raft_store::handle::CommittedReply;
use capstan_types::cluster::{SettingEntry, SettingList};
use http::StatusCode;

use super::refused;
use crate::{
    context::{Context, auth, read},
    http::{
        error::ApiError,
        request::{RequestHead, decode_segment},
        response::{self, Response, at_index},
    },
};

/// The longest value, in bytes.
pub(crate) const VALUE_BYTES_MAX: usize = 256;

pub(crate) async fn list(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let view = read::view(&api.parts.cluster, head).await?;
    let settings = SettingList { settings: entries(view.state()) };
    Ok(at_index(response::json(StatusCode::OK, &settings), view.index()))
}

/// Changes a setting. The body is the new value as plain text.
pub(crate) async fn put(
    api: &Context,
    head: &RequestHead<'_>,
    name: &str,
    body: Bytes,
) -> Result<Response, ApiError> {
    let text = String::from_utf8_lossy(&body);
    let setting = Setting::parse(&decode_segment(name)?, text.trim())?;
    let options = auth::options(head, &body)?;
    let CommittedReply { reply, index } =
        api.parts.cluster.propose(Command::SetSetting(setting.clone()), options).await?;
    Ok(match reply {
        Ok(_) => at_index(response::json(StatusCode::OK, &entry(&setting)), index),
        Err(rejection) => refused(api, rejection, index),
    })
}

pub(super) fn entries(state: &State) -> Vec<SettingEntry> {
    state.settings.all().iter().map(entry).collect()
}

fn entry(setting: &Setting) -> SettingEntry {
    SettingEntry {
        name: setting.name().to_owned(),
        value: setting.value(),
        default: setting.definition().default.value(),
    }
}
