//! Full literals of the options, queries and bodies that callers build. `workloads` has LRPs and tasks.

use std::{collections::BTreeMap, time::Duration};

use capstan_client::{
    AuditQuery, Ca, ClientOptions, Consistency, EndpointQuery, EventQuery, JobOutputQuery, LogQuery,
    LrpOutputQuery, MachineQuery, ReadOptions, Selector, Stream, VariableQuery,
    cluster::{
        AuthChange, Decide, ExecBytes, ExecInput, ExecStart, InvitationCreate, LabelsChange, RunFile,
        ScheduleRequest, SpecText, SpecsPush, TerminalSize, TokenCreate, VersionChange,
    },
    spin_cycle::{CreateRequest, RequestFilter, State, UtcTime},
};
use serde_json::{Map, Value};

use crate::any;

pub fn options() {
    let _ = ReadOptions { consistency: any::<Consistency>(), at_least: any::<Option<u64>>() };
    let _ = ClientOptions {
        timeout: any::<Duration>(),
        attempt_timeout: any::<Duration>(),
        connect_patience: any::<Duration>(),
        idempotency_keys: any::<bool>(),
        ca: any::<Option<Ca>>(),
    };
}

pub fn queries() {
    let _ = AuditQuery {
        caller: any::<Option<String>>(),
        operation: any::<Option<String>>(),
        after: any::<Option<u64>>(),
        limit: any::<Option<u64>>(),
    };
    let _ = EndpointQuery {
        after: any::<Option<u64>>(),
        wait: any::<Duration>(),
        max_stale: any::<Option<Duration>>(),
    };
    let _ =
        MachineQuery { selector: any::<Selector>(), states: any::<Vec<String>>(), nodes: any::<Vec<u64>>() };
    let _ = EventQuery {
        kinds: any::<Vec<String>>(),
        request: any::<Option<String>>(),
        process: any::<Option<String>>(),
        node: any::<Option<u64>>(),
        since: any::<Option<UtcTime>>(),
        before: any::<Option<String>>(),
        after: any::<Option<String>>(),
        at: any::<Option<UtcTime>>(),
        limit: any::<Option<u64>>(),
    };
    let _ = VariableQuery {
        prefix: any::<String>(),
        after: any::<Option<String>>(),
        limit: any::<Option<u64>>(),
    };
}

pub fn output_queries() {
    let _ = JobOutputQuery {
        try_no: any::<Option<u64>>(),
        tail: any::<Option<u64>>(),
        stream: any::<Option<Stream>>(),
        follow: any::<bool>(),
    };
    let _ = LrpOutputQuery {
        first_index: any::<Option<u32>>(),
        since: any::<Option<UtcTime>>(),
        tail: any::<Option<u64>>(),
        stream: any::<Option<Stream>>(),
        grep: any::<Option<String>>(),
        follow: any::<bool>(),
    };
    let _ = LogQuery {
        follow: any::<bool>(),
        since: any::<Option<UtcTime>>(),
        stream: any::<Option<Stream>>(),
        tail: any::<Option<u64>>(),
        version: any::<Option<u32>>(),
    };
}

pub fn cluster() {
    let _ = AuthChange {
        required: any::<Option<bool>>(),
        strict: any::<Option<bool>>(),
        admin_roles: any::<Option<Vec<String>>>(),
        confine_monitoring: any::<Option<bool>>(),
    };
    let _ = TokenCreate {
        name: any::<String>(),
        roles: any::<Vec<String>>(),
        expires_in_seconds: any::<Option<u64>>(),
    };
    let _ = InvitationCreate {
        uses: any::<Option<u32>>(),
        expires_in_seconds: any::<Option<u64>>(),
        learner: any::<bool>(),
        replaces: any::<Option<u64>>(),
        worker: any::<bool>(),
        labels: any::<BTreeMap<String, String>>(),
        reserved: any::<bool>(),
    };
    let _ = LabelsChange {
        labels: any::<BTreeMap<String, Option<String>>>(),
        name: any::<Option<String>>(),
        reserved: any::<Option<bool>>(),
    };
    let _ = VersionChange { finalize: any::<bool>(), hold: any::<bool>(), without: any::<Vec<u64>>() };
}

pub fn requests() {
    let _ = RequestFilter {
        kind: any::<Option<String>>(),
        user: any::<Option<String>>(),
        states: any::<Vec<State>>(),
        args: any::<Vec<(String, String)>>(),
        since: any::<Option<UtcTime>>(),
        until: any::<Option<UtcTime>>(),
        limit: any::<u64>(),
        offset: any::<u64>(),
        after: any::<Option<String>>(),
    };
    let _ =
        RunFile { spec: any::<String>(), files: any::<Vec<SpecText>>(), args: any::<Map<String, Value>>() };
    let _ = SpecText { path: any::<String>(), text: any::<String>() };
    let _ =
        ScheduleRequest { kind: any::<String>(), args: any::<Map<String, Value>>(), at: any::<UtcTime>() };
    let _ = CreateRequest { kind: any::<String>(), args: any::<Option<Map<String, Value>>>() };
    let _ = Decide { comment: any::<String>(), try_no: any::<Option<u32>>() };
    let _ = SpecsPush { files: any::<Vec<SpecText>>() };
}

pub fn exec() {
    let _ = ExecStart {
        command: any::<Vec<String>>(),
        index: any::<Option<u32>>(),
        user: any::<Option<String>>(),
        terminal: any::<Option<TerminalSize>>(),
        term: any::<Option<String>>(),
    };
    let _ = TerminalSize { rows: any::<u16>(), columns: any::<u16>() };
    let _ = ExecInput {
        offset: any::<u64>(),
        data: any::<ExecBytes>(),
        eof: any::<bool>(),
        resize: any::<Option<TerminalSize>>(),
        close: any::<bool>(),
    };
    let _ = ExecBytes(any::<Vec<u8>>());
}
