//! Every API call of `Client`, with the types of its parameters and of its result.

use bytes::Bytes;
use capstan_client::{
    AuditQuery, BackupStream, Client, Connection, EndpointQuery, EventQuery, EventStream, ExportStream,
    JobOutputQuery, JobOutputStream, LogQuery, LogStream, LrpOutputQuery, LrpOutputStream, MachineQuery,
    Precondition, ReadOptions, Ready, RequestPage, Variable, VariableQuery, Written,
    cluster::{
        ApprovalList, AuditPage, AuthChange, AuthStatus, CellDetail, CellStatus, ClusterRelease,
        ClusterStatus, Decide, EndpointList, EventPage, ExecAccepted, ExecInput, ExecOutput, ExecStart,
        ExecStarted, InvitationCreate, InvitationCreated, JobTry, LabelsChange, LrpApplied, LrpExplanation,
        LrpManifest, LrpPlan, LrpSummary, LrpVersions, Machine, MachineList, NodeBundle, NodeDrain, NodeLead,
        NodeRemoval, NodeView, OpenUpdateList, Rebalanced, RequestDetail, RequestOutline, RequestPlan,
        RunFile, ScheduleRequest, SecretList, SecretPut, SecretsRotated, SessionCode, SettingEntry,
        SettingList, SpecsContent, SpecsList, SpecsPush, SpecsPushed, TokenCreate, TokenCreated, TokenEntry,
        TriggerEntry, TriggerList, VariableList, VersionChange, VersionChanged, VolumeEntry,
    },
    receptor::{ActualLrp, DesiredLrp, DesiredLrpCreate, DesiredLrpUpdate, Task, TaskCreate},
    spin_cycle::{CreateRequest, JobLogEntry, Request, RequestFilter, RequestListEntry, RunningStatus},
};
use serde_json::{Map, Value};

use crate::{any, returns};

pub fn access(client: &Client, name: &str) {
    returns::<AuthStatus>(client.auth());
    returns::<AuthStatus>(client.change_auth(any::<&AuthChange>()));
    returns::<TokenCreated>(client.create_token(any::<&TokenCreate>()));
    returns::<Vec<TokenEntry>>(client.tokens());
    returns::<()>(client.revoke_token(name));
    returns::<SessionCode>(client.session_code());
    returns::<AuditPage>(client.audit(any::<&AuditQuery>()));
    returns::<Box<dyn Connection>>(client.connect());
    returns::<String>(client.presented_ca());
}

pub fn cluster(client: &Client, name: &str, options: ReadOptions) {
    returns::<BackupStream>(client.backup(true, true));
    returns::<ClusterRelease>(client.release());
    returns::<ClusterStatus>(client.cluster_status());
    returns::<NodeBundle>(client.node_bundle());
    returns::<NodeDrain>(client.drain_node(any::<u64>(), true));
    returns::<CellDetail>(client.cell(name));
    returns::<Vec<LrpSummary>>(client.lrp_summaries(true));
    returns::<LrpExplanation>(client.explain_lrp(name));
    returns::<LrpExplanation>(client.explain_index(name, any::<Option<u32>>()));
    returns::<()>(client.health());
    returns::<Ready>(client.ready());
    returns::<ApprovalList>(client.approvals(Some(name), options));
    returns::<OpenUpdateList>(client.open_updates(options));
    returns::<EventPage>(client.past_events(any::<&EventQuery>(), options));
    returns::<Vec<NodeView>>(client.nodes());
    returns::<SettingList>(client.settings(options));
    returns::<SettingEntry>(client.put_setting(name, name));
}

pub fn machines(client: &Client, name: &str, options: ReadOptions) {
    returns::<Machine>(client.machine(name));
    returns::<MachineList>(client.machine_page(
        any::<&MachineQuery>(),
        any::<Option<u64>>(),
        any::<usize>(),
        options,
    ));
    returns::<MachineList>(client.machines(any::<&MachineQuery>(), options));
    returns::<Vec<CellStatus>>(client.cell_statuses());
    returns::<Vec<CellStatus>>(client.cells_of(any::<&MachineQuery>()));
    returns::<InvitationCreated>(client.invite(any::<&InvitationCreate>()));
    returns::<()>(client.withdraw_invitation(name));
    returns::<NodeRemoval>(client.remove_node(any::<u64>(), true, any::<Option<u64>>()));
    returns::<NodeRemoval>(client.remove_node_losing_volumes(any::<u64>(), true, any::<Option<u64>>()));
    returns::<NodeRemoval>(client.revoke_worker(any::<u64>(), true));
    returns::<Machine>(client.label_node(any::<u64>(), any::<&LabelsChange>()));
    returns::<NodeLead>(client.lead_node(any::<u64>()));
    returns::<String>(client.ca());
    returns::<String>(client.rotate_ca());
    returns::<VersionChanged>(client.change_version(any::<VersionChange>()));
}

pub fn requests(client: &Client, name: &str, options: ReadOptions) {
    returns::<Vec<RequestListEntry>>(client.request_list());
    returns::<Request>(client.create_request(any::<&CreateRequest>()));
    returns::<Vec<Request>>(client.requests(any::<&RequestFilter>(), options));
    returns::<RequestPage>(client.requests_page(any::<&RequestFilter>(), options));
    returns::<Request>(client.request(name, options));
    returns::<()>(client.stop_request(name));
    returns::<RequestDetail>(client.request_detail(name, options));
    returns::<RequestOutline>(client.request_outline(name, options));
    returns::<Vec<JobTry>>(client.request_tries(name, options));
    returns::<RequestDetail>(client.pause_request(name));
    returns::<RequestDetail>(client.resume_request(name));
    returns::<RequestDetail>(client.decide_approval(name, name, true, any::<&Decide>()));
    returns::<RequestPlan>(client.dry_run(any::<&CreateRequest>()));
    returns::<RequestDetail>(client.retry_request(name, any::<Map<String, Value>>()));
    returns::<RequestPlan>(client.preview_retry(name, any::<Map<String, Value>>()));
    returns::<Vec<JobLogEntry>>(client.request_log(name, options));
    returns::<JobLogEntry>(client.job_log(name, name, options));
    returns::<RunningStatus>(client.running(Some(name), options));
    returns::<ExportStream>(client.export_requests(any::<&RequestFilter>(), true, options));
    returns::<JobOutputStream>(client.job_output(name, name, any::<JobOutputQuery>()));
}

pub fn pipelines(client: &Client, name: &str, value: impl Into<Bytes> + Copy + Send, options: ReadOptions) {
    returns::<RequestDetail>(client.run_file(any::<&RunFile>()));
    returns::<RequestDetail>(client.schedule_request(any::<&ScheduleRequest>()));
    returns::<RequestDetail>(client.force_stop_request(name));
    returns::<TriggerList>(client.triggers(options));
    returns::<TriggerEntry>(client.trigger(name, name, options));
    returns::<TriggerEntry>(client.pause_trigger(name, name, true));
    returns::<RequestDetail>(client.run_trigger(name, name));
    returns::<SecretList>(client.secrets(options));
    returns::<SecretPut>(client.put_secret(name, value));
    returns::<SecretPut>(client.put_secret_if_changed(name, value));
    returns::<()>(client.delete_secret(name));
    returns::<SecretsRotated>(client.rotate_secrets());
    returns::<SpecsList>(client.specs(options));
    returns::<SpecsContent>(client.specs_version(name, options));
    returns::<SpecsPushed>(client.push_specs(any::<&SpecsPush>(), Some(name)));
    returns::<SpecsPushed>(client.revert_specs(name, name));
}

pub fn processes(client: &Client, name: &str) {
    returns::<Vec<String>>(client.desire_lrp(any::<&DesiredLrpCreate>()));
    returns::<Vec<DesiredLrp>>(client.desired_lrps(Some(name)));
    returns::<DesiredLrp>(client.desired_lrp(name));
    returns::<()>(client.update_lrp(name, any::<&DesiredLrpUpdate>()));
    returns::<()>(client.remove_lrp(name));
    returns::<Vec<ActualLrp>>(client.actual_lrps(Some(name)));
    returns::<Vec<ActualLrp>>(client.instances_of(name));
    returns::<()>(client.kill_instance(name, any::<u32>()));
    returns::<Vec<String>>(client.domains());
    returns::<()>(client.upsert_domain(name, any::<Option<u64>>()));
    returns::<(LrpApplied, Vec<String>)>(client.apply_lrp(any::<&LrpManifest>(), any::<Option<u32>>()));
    returns::<(LrpApplied, Vec<String>)>(client.apply_lrp_for(any::<&LrpManifest>(), name));
    returns::<LrpPlan>(client.plan_lrp(any::<&LrpManifest>(), any::<Option<u32>>()));
    returns::<LrpApplied>(client.promote_lrp(name, any::<Option<u32>>()));
    returns::<LrpApplied>(client.revert_lrp(name, any::<Option<u32>>(), any::<Option<u32>>()));
    returns::<LrpApplied>(client.restart_lrp(name, any::<Option<u32>>()));
    returns::<Rebalanced>(client.rebalance(Some(name)));
    returns::<LrpVersions>(client.lrp_versions(name, any::<Option<u64>>()));
    returns::<EndpointList>(client.endpoints(name, any::<EndpointQuery>()));
    returns::<ExecStarted>(client.start_exec(name, any::<&ExecStart>()));
    returns::<ExecAccepted>(client.write_exec(name, any::<&ExecInput>()));
    returns::<ExecOutput>(client.read_exec(name, any::<u64>()));
    returns::<EventStream>(client.lrp_events(Some(name)));
}

pub fn tasks_and_output(client: &Client, name: &str) {
    returns::<()>(client.create_task(any::<&TaskCreate>()));
    returns::<Vec<Task>>(client.tasks(Some(name)));
    returns::<Task>(client.task(name));
    returns::<()>(client.cancel_task(name));
    returns::<()>(client.delete_task(name));
    returns::<LogStream>(client.instance_logs(name, any::<u32>(), any::<LogQuery>()));
    returns::<LogStream>(client.search_instance_logs(name, any::<u32>(), any::<LogQuery>(), name));
    returns::<LogStream>(client.task_logs(name, any::<LogQuery>()));
    returns::<LrpOutputStream>(client.lrp_output(name, any::<LrpOutputQuery>()));
}

pub fn storage(client: &Client, name: &str, value: impl Into<Bytes> + Copy + Send, options: ReadOptions) {
    returns::<Variable>(client.get_variable(name, options));
    returns::<Written>(client.put_variable(name, value, any::<Precondition>()));
    returns::<Option<u64>>(client.delete_variable(name, any::<Precondition>()));
    returns::<VariableList>(client.list_variables(any::<&VariableQuery>(), options));
    returns::<Vec<VolumeEntry>>(client.volumes());
    returns::<VolumeEntry>(client.volume(name));
    returns::<VolumeEntry>(client.create_volume(name, name));
    returns::<VolumeEntry>(client.move_volume(name, name));
    returns::<()>(client.remove_volume(name));
}
