//! The new API calls of `Client`, and the functions that wait for others.

use std::{io, time::Duration};

use capstan_client::{
    CallError, Client, LogQuery, LogStream, Poller,
    cluster::{
        ComposeProject, ComposeRecord, ComposeRollback, Deployment, DiskUsage, SpecsPushed, TokenCreate,
        TokenCreated,
    },
    last_lines, presented_certificate,
    receptor::{DesiredLrp, DesiredLrpCreate, DesiredLrpUpdate},
};
use tokio::net::TcpStream;

use crate::{any, is, returns};

/// Checks the output of a future that `tokio::spawn` can move to another thread.
fn yields<T>(_: impl Future<Output = T> + Send) {}

pub fn stacks(client: &Client, name: &str, request: Option<&str>) {
    returns::<Vec<ComposeProject>>(client.compose_projects());
    returns::<ComposeProject>(client.compose_project(name));
    returns::<()>(client.put_compose_record(name, any::<&ComposeRecord>(), request));
    returns::<()>(client.roll_back_compose_project(name, any::<&ComposeRollback>(), request));
}

pub fn processes(client: &Client, name: &str, version: u32) {
    returns::<Deployment>(client.deployment(name, version));
    yields::<Option<String>>(client.describe_failure(any::<&Deployment>(), name, version));
    returns::<Option<String>>(client.runs_nowhere(any::<&DesiredLrpCreate>()));
    returns::<()>(client.update_unchanged_lrp(any::<&DesiredLrp>(), any::<&DesiredLrpUpdate>()));
    is::<LogQuery>(last_lines::query(Some(version)));
    yields::<()>(last_lines::append(any::<&mut String>(), async { any::<Result<LogStream, CallError>>() }));
}

pub fn others(client: &Client, name: &str) {
    returns::<()>(client.end_session());
    returns::<TokenCreated>(client.force_token(any::<&TokenCreate>()));
    returns::<Vec<DiskUsage>>(client.machine_disks(name));
    returns::<SpecsPushed>(client.remove_specs(Some(name)));
    yields::<io::Result<String>>(presented_certificate(any::<TcpStream>(), name));
}

pub fn polling(client: &Client) {
    let mut poller = Poller::new(any::<Duration>());
    yields::<bool>(poller.tick());
    returns::<Option<()>>(poller.read(client.end_session()));
}
