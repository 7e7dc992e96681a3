//! `/v1`: the HTTP API of Diego's Receptor of November 2015, byte for byte where its clients look.
//!
//! `go_json` reads a body, the model's `validate` turns it into its stored form, and the handler proposes
//! that. Two differences from Diego are intended: every error of a
//! caller gets a 4xx and stores nothing, and any node responds.

pub(crate) mod actual_lrps;
pub(crate) mod cells;
pub(crate) mod desired_lrps;
pub(crate) mod domains;
pub(crate) mod error;
pub(crate) mod events;
pub(crate) mod logs;
pub(crate) mod response;
pub(crate) mod tasks;
pub(crate) mod version;

mod extras;
mod go_json;
mod later_fields;
mod max_age;
mod page;
mod placement_tags;
pub(crate) mod tag;

use capstan_model::{machine::command::Command, processes::lrp::command::LrpCommand};

use crate::{
    context::{Context, auth},
    http::{
        error::ApiError,
        request::RequestHead,
        response::{Response, at_index},
    },
};

/// Proposes a client's command. Responds with `done` if it succeeds, and with the rejection otherwise. Both responses
/// carry the log index of the command.
async fn propose(
    api: &Context,
    head: &RequestHead<'_>,
    body: &[u8],
    command: Command,
    done: Response,
) -> Result<Response, ApiError> {
    auth::commands::check(api, head, &command, None).await?;
    let mut options = auth::options(head, body)?;
    // Scaling to zero counts as freeing space, because it is the way to stop an LRP that fills the disk.
    let scales_to_zero =
        matches!(&command, Command::Lrp(LrpCommand::Update(change)) if change.update.instances == Some(0));
    options.frees_space |= scales_to_zero;
    let committed = api.parts.cluster.propose(command, options).await?;
    let response = match committed.reply {
        Ok(_) => done,
        Err(rejection) => error::response(&rejection.into(), &api.names()),
    };
    Ok(at_index(response, committed.index))
}

#[cfg(test)]
mod tests;
