//! The setup of a client, and the use of its streams, errors and results.

use std::error::Error;

use bytes::Bytes;
use capstan_client::{
    AddressError, BackupStream, CallError, Client, ClientOptions, Connection, EventStream, ExportStream,
    InvalidToken, JobOutputStream, LogStream, LrpOutputStream, Notice, ReadOptions, Ready, RequestPage,
    Selector, Tried, Variable, Written,
    cluster::{JobOutputLine, LrpOutputRecord},
    is_on_this_machine,
    spin_cycle::{Request, RequestFilter, State, UtcTime},
};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::{any, is, returns};

pub fn setup(name: &str) {
    is::<bool>(is_on_this_machine(name));
    is::<(ClientOptions, ReadOptions)>(Default::default());
    is::<Client>(any::<&Client>().clone());
    is::<Result<Client, AddressError>>(Client::new(any::<Vec<String>>()));
    is::<Result<Client, AddressError>>(Client::with_options(any::<Vec<String>>(), any::<ClientOptions>()));
    is::<Client>(any::<Client>().with_credentials(name, name));
    is::<Result<Client, InvalidToken>>(any::<Client>().with_token(name));
    is::<Vec<String>>(any::<&Client>().addresses());
    is::<bool>(any::<&Client>().is_exposed());
}

pub fn streams() {
    returns::<Option<Bytes>>(any::<&mut BackupStream>().next());
    returns::<Option<Bytes>>(any::<&mut ExportStream>().next());
    returns::<Option<JobOutputLine>>(any::<&mut JobOutputStream>().next());
    returns::<Option<LrpOutputRecord>>(any::<&mut LrpOutputStream>().next());
    returns::<Notice>(any::<&mut EventStream>().next());
    is::<Option<&str>>(any::<&EventStream>().address());
    returns::<Option<String>>(any::<&mut LogStream>().next());
}

pub fn connection(connection: Box<dyn Connection>) -> impl AsyncRead + AsyncWrite + Send + Unpin {
    connection
}

pub fn errors() {
    is::<&'static str>(any::<&CallError>().next_step());
    is::<Option<u16>>(any::<&CallError>().status());
    is::<Option<&str>>(any::<&CallError>().code());
    is::<bool>(any::<&CallError>().is_not_found());
    is::<bool>(any::<&CallError>().may_have_happened());
    is::<Box<dyn Error + Send + Sync>>(Box::new(any::<CallError>()));
    is::<Box<dyn Error + Send + Sync>>(Box::new(any::<AddressError>()));
    is::<Box<dyn Error + Send + Sync>>(Box::new(InvalidToken));
}

pub fn methods_of_arguments(name: &str) {
    is::<bool>(any::<&Selector>().is_empty());
    is::<Vec<(&'static str, String)>>(any::<&RequestFilter>().to_query());
    is::<&'static str>(any::<State>().name());
    is::<bool>(any::<State>().is_final());
    is::<UtcTime>(UtcTime::from_unix_nanos(any::<u64>()));
    is::<i128>(any::<UtcTime>().unix_nanos());
    is::<Option<UtcTime>>(UtcTime::parse(name));
}

/// These structs may gain fields.
pub fn fields_of_results() {
    is::<String>(any::<Tried>().address);
    is::<String>(any::<Tried>().failure);
    is::<bool>(any::<Ready>().ready);
    is::<String>(any::<Ready>().detail);
    is::<String>(any::<Notice>().id);
    is::<String>(any::<Notice>().name);
    is::<String>(any::<Notice>().data);
    is::<Vec<Request>>(any::<RequestPage>().requests);
    is::<Option<String>>(any::<RequestPage>().next);
    is::<Bytes>(any::<Variable>().value);
    is::<u64>(any::<Variable>().revision);
    is::<Option<u64>>(any::<Variable>().index);
    is::<u64>(any::<Written>().revision);
    is::<bool>(any::<Written>().created);
    is::<Option<u64>>(any::<Written>().index);
}
