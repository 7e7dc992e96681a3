//! A model of tokens, roles and policy, apart from that of the product. It decides which commands `apply`
//! must deny.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use capstan_client::cluster::BackupSubject;
use capstan_model::{
    auth::{
        Acl, AclEntry, AuthCommand, Author, Credential, PolicyChange,
        exchange::Exchange,
        issuers::Issuer,
        projects::{ProjectAction, ProjectChange},
        sign_in::{CHILDREN_MAX, CODE_MAX, CreateCode, OpenSession, SESSION_MAX},
        token::TokenId,
    },
    backups::command::BackupsCommand,
    certificates::CertificateCommand,
    cluster::{members::MembersCommand, workers::WorkersCommand},
    machine::{
        command::Command,
        rejection::Rejection,
        reply::{CommandOutput, Reply},
        state::State,
    },
    processes::{
        lrp::command::LrpCommand,
        task::command::TaskCommand,
        volumes::{VolumeCommand, transfer::TransferKind},
    },
    requests::{
        command::CreateRequest, event::WorkflowEvent, spec::did_you_mean, spec_store::SpecStore,
        triggers::TriggerCommand,
    },
    sometimes,
    time::Timestamp,
};

use crate::{ledger::Committed, specs_load::marked};

pub(crate) const NAME: &str =
    "what takes effect its caller may do as its entry is applied, and nothing else is denied";

/// All known callers, and the policy.
#[derive(Debug)]
pub(crate) struct Callers {
    tokens: BTreeMap<TokenId, Bearer>,
    issuers: Vec<Issuer>,
    is_required: bool,
    is_strict: bool,
    admin_roles: Vec<Arc<str>>,
    /// Whether each project exists, or was removed while a token named it.
    projects: BTreeMap<Arc<str>, bool>,
    /// The commands of named callers that succeeded, in the order of the log.
    done: Vec<Done>,
    /// Whether the current entry changes tokens or the policy.
    is_touched: bool,
    /// The index of the last entry that did.
    changed: u64,
}

/// An object, by the name of the project that it is meant for.
#[derive(Clone, Copy)]
pub(crate) enum ObjectName<'a> {
    /// Its name begins with this one, so it belongs to the project with the longest match.
    Prefixed(&'a str),
    /// A secret or a host, which only this project can own.
    Exact(&'a str),
}

/// The owner of a token.
#[derive(Debug)]
struct Bearer {
    name: Arc<str>,
    roles: Vec<Arc<str>>,
    ends: Option<Timestamp>,
    /// The token that a session or a code belongs to.
    parent: Option<TokenId>,
    /// The end of the session that a code opens; `None` for tokens and sessions. A code permits no calls.
    opens_until: Option<Timestamp>,
}

/// A successful command of a named caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Done {
    /// The index of its entry.
    pub(crate) index: u64,
    /// The name of the caller.
    pub(crate) caller: Arc<str>,
    pub(crate) token: TokenId,
    /// The right that it needs.
    pub(crate) right: &'static str,
}

impl Default for Callers {
    fn default() -> Self {
        Self {
            tokens: BTreeMap::new(),
            issuers: Vec::new(),
            is_required: false,
            is_strict: false,
            admin_roles: vec!["admin".into()],
            projects: BTreeMap::new(),
            done: Vec::new(),
            is_touched: false,
            changed: 0,
        }
    }
}

impl Callers {
    pub(crate) fn done(&self) -> &[Done] {
        &self.done
    }

    /// Whether an author may send a command. The cluster itself may send any command, but a new code needs a
    /// valid token, and a new session a valid code.
    pub(crate) fn may(&self, author: Option<&Author>, command: &Command, at: Timestamp) -> bool {
        let is_valid = |id: &TokenId, is_code: bool| {
            let bearer = self.tokens.get(id).filter(|bearer| !bearer.is_over(at));
            bearer.is_some_and(|bearer| bearer.opens_until.is_some() == is_code)
        };
        let Some(author) = author else {
            return match command {
                Command::Auth(AuthCommand::CreateCode(create)) => is_valid(&create.by, false),
                Command::Auth(AuthCommand::OpenSession(open)) => is_valid(&open.code, true),
                _ => true,
            };
        };

        let (Some(right), Some(roles)) = (required_right(command), self.roles(author.credential, at)) else {
            return false;
        };

        // Clients with scoped roles write only variables.
        let owner = if let Command::PutVariable { name, .. } = command {
            self.owner(ObjectName::Prefixed(name.as_str()))
        } else {
            None
        };
        let effective = self.effective_roles(owner, roles);
        sometimes!("a scoped role writes in its project", effective != self.effective_roles(None, roles));
        // A caller whose roles are all scoped to other projects may do nothing here.
        if effective.is_empty() && !roles.is_empty() {
            return false;
        }

        let roles = effective.as_slice();
        if roles.iter().any(|role| self.admin_roles.contains(role)) {
            return true;
        }
        match right {
            "requests:start" | "requests:stop" => self.is_granted(author.acl.as_ref(), roles, right),
            // Unless the policy requires tokens, every known caller has the other rights.
            _ if !self.is_required => true,
            "auth:admin" => false,
            "specs:write" => has_role(roles, right),
            _ => has_role(roles, right) || has_role(roles, "operator"),
        }
    }

    /// Whether a token may make a call that needs one of these roles, or any role if there are none. `None` unless
    /// all states since the index `applied` agree on that.
    pub(crate) fn allows_since(
        &self,
        applied: u64,
        token: TokenId,
        needs: &[&str],
        objects: &[ObjectName<'_>],
    ) -> Option<bool> {
        let bearer = self.tokens.get(&token)?;
        let may_have_changed = bearer.ends.is_some() || self.changed > applied;
        if may_have_changed {
            return None;
        }

        // A scoped role counts only if all objects belong to its project.
        let mut owners = objects.iter().map(|object| self.owner(*object));
        let first_owner = owners.next().flatten();
        let common_owner = if owners.all(|other| other == first_owner) { first_owner } else { None };
        let suffices = |role: &Arc<str>| needs.is_empty() || needs.contains(&&**role) || !self.is_required;
        Some(self.effective_roles(common_owner, &bearer.roles).iter().any(suffices))
    }

    /// Returns the project that owns an object, if any.
    fn owner(&self, object: ObjectName<'_>) -> Option<&str> {
        let mut existing = self.projects.iter().filter(|(_, exists)| **exists).map(|(project, _)| &**project);
        // Search from the end: of two matching names, the longer one sorts later.
        existing.rfind(|project| match object {
            ObjectName::Prefixed(name) => format!("{name}-").starts_with(&format!("{project}-")),
            ObjectName::Exact(name) => name == *project,
        })
    }

    /// Returns the roles that apply to an object of the project `owner`. A scoped role `ROLE@PROJECT` counts as `ROLE`
    /// in its own project, and not at all elsewhere. Other roles apply everywhere.
    fn effective_roles(&self, owner: Option<&str>, roles: &[Arc<str>]) -> Vec<Arc<str>> {
        let counted = |role: &Arc<str>| match role.split_once('@') {
            Some((local, project)) if self.projects.contains_key(project) => {
                (owner == Some(project)).then(|| local.into())
            }
            _ => Some(Arc::clone(role)),
        };
        roles.iter().filter_map(counted).collect()
    }

    /// Applies a change of a project to this model, and returns the correct response.
    fn change_project(&mut self, change: &ProjectChange) -> Reply {
        let name = Arc::clone(&change.name);
        let is_existing = self.projects.get(&name) == Some(&true);
        match (&change.action, is_existing) {
            (ProjectAction::Create { .. }, true) => return Err(Rejection::ProjectExists { name }),
            (ProjectAction::Create { .. }, false) | (ProjectAction::Update { .. }, true) => {
                self.projects.insert(name, true);
            }
            (_, false) => return Err(Rejection::NoSuchProject { name }),
            (ProjectAction::Remove, true) => {
                // A removed project is remembered only while a token has a role that is scoped to it.
                let roles: Vec<_> = self.tokens.values().flat_map(|bearer| &bearer.roles).collect();
                self.projects.insert(name, false);
                self.projects.retain(|name, exists| {
                    *exists || roles.iter().any(|role| role.ends_with(&format!("@{name}")))
                });
            }
        }
        Ok(CommandOutput::Done)
    }

    /// Returns the roles of a caller at the time `now`, or `None` if the credential is not valid then.
    fn roles(&self, credential: Credential, now: Timestamp) -> Option<&[Arc<str>]> {
        match credential {
            Credential::Token(id) => {
                // Only a sign-in code has `opens_until`, and a code permits no calls.
                let is_known = |bearer: &&Bearer| !bearer.is_over(now) && bearer.opens_until.is_none();
                let bearer = self.tokens.get(&id).filter(is_known);
                bearer.map(|bearer| bearer.roles.as_slice())
            }
            Credential::None => (!self.is_required).then_some(&[]),
            // Simulated nodes have no name and password for the Receptor.
            Credential::Receptor | Credential::Release(_) => None,
        }
    }

    /// Whether the ACL of a request lets these roles start or stop it. Without an ACL, or with an empty one, the
    /// policy decides.
    fn is_granted(&self, acl: Option<&Acl>, roles: &[Arc<str>], right: &str) -> bool {
        let Some(Acl(entries)) = acl else { return !self.is_required };
        if entries.is_empty() {
            return !self.is_strict;
        }
        entries.iter().any(|entry| {
            let grants = if right == "requests:start" { entry.start } else { entry.stop };
            has_role(roles, &entry.role) && (entry.admin || grants)
        })
    }

    /// Records a successful command in `done`, with its caller and its right, if it has a token. A sign-in and a
    /// recorded denial name their caller in the command itself.
    pub(crate) fn note(&mut self, index: u64, author: Option<&Author>, command: &Command) {
        if let Command::Auth(AuthCommand::Exchange(exchange)) = command {
            let caller = Arc::clone(&exchange.caller);
            self.done.push(Done { index, caller, token: exchange.id, right: "auth:sign-in" });
        }
        if let Some(Author { credential: Credential::Token(token), .. }) = author
            && let (Some(bearer), Some(right)) = (self.tokens.get(token), required_right(command))
        {
            self.done.push(Done { index, caller: Arc::clone(&bearer.name), token: *token, right });
        } else if let Command::Auth(AuthCommand::RecordDenial(denial)) = command
            && let Some(token) = denial.token
        {
            sometimes!("a denied write is recorded");
            self.done.push(Done {
                index,
                caller: Arc::clone(&denial.caller),
                token,
                right: denial.operation.name(),
            });
        }
    }

    /// Applies a command about tokens or the policy to this model, and returns the correct response.
    pub(crate) fn execute(&mut self, command: &AuthCommand, at: Timestamp) -> Reply {
        self.is_touched = true;
        if let AuthCommand::CreateToken(create) = command {
            self.check_projects(&create.roles)?;
        }
        match command {
            AuthCommand::CreateToken(create) if self.tokens.contains_key(&create.id) => {
                Err(Rejection::TokenExists { id: create.id })
            }
            AuthCommand::CreateToken(create) => {
                let ends = create.lifetime_secs.map(|secs| at.after(Duration::from_secs(secs)));
                let name = Arc::clone(&create.caller);
                let roles = create.roles.clone();
                let bearer = Bearer { name, roles, ends, parent: None, opens_until: None };
                self.tokens.insert(create.id, bearer);
                Ok(CommandOutput::TokenCreated { id: create.id })
            }
            AuthCommand::SetIssuers(issuers) => {
                // Changing or removing an issuer revokes its tokens.
                for changed in self.issuers.iter().filter(|old| !issuers.contains(old)) {
                    self.tokens.retain(|_, bearer| !bearer.name.starts_with(&format!("{}:", changed.name)));
                }
                self.issuers.clone_from(issuers);
                Ok(CommandOutput::Done)
            }
            AuthCommand::Exchange(exchange) => self.exchange(exchange, at),
            AuthCommand::CreateCode(create) => self.create_code(create, at),
            AuthCommand::OpenSession(open) => self.open_session(open),
            AuthCommand::RevokeToken { id } if !self.tokens.contains_key(id) => {
                Err(Rejection::NoSuchToken { id: *id })
            }
            AuthCommand::RevokeToken { id } => {
                if self.is_required && !self.has_lasting_admin(Some(*id), &self.admin_roles) {
                    return Err(Rejection::NoAdminLeft);
                }
                self.tokens.retain(|other, bearer| other != id && bearer.parent != Some(*id));
                Ok(CommandOutput::Done)
            }
            AuthCommand::ChangePolicy(change) => self.change_policy(change),
            AuthCommand::ChangeProject(change) => self.change_project(change),
            AuthCommand::RecordExec(_) | AuthCommand::RecordDenial(_) => Ok(CommandOutput::Done),
            AuthCommand::DropExpired => {
                self.tokens.retain(|_, bearer| !bearer.is_over(at));
                Ok(CommandOutput::Done)
            }
        }
    }

    /// Rejects a role that is scoped to a missing project, unless no project exists. The workload scopes only built-in roles.
    fn check_projects(&self, roles: &[Arc<str>]) -> Result<(), Rejection> {
        let live: Vec<&str> =
            self.projects.iter().filter(|(_, exists)| **exists).map(|(name, _)| &**name).collect();
        let scoped = roles.iter().filter_map(|role| {
            let (_, project) = role.split_once('@')?;
            Some((role, project))
        });
        let missing = scoped.filter(|(_, project)| !live.is_empty() && !live.contains(project)).min();
        let Some((role, project)) = missing else { return Ok(()) };
        let hint = did_you_mean(project, live);
        let reason = format!("the project of {role} does not exist: see capstan project ls{hint}");
        Err(Rejection::InvalidAuth { what: "the token".to_owned(), reason })
    }

    /// Returns the correct response to a sign-in. Each issuer of the workload has one grant, of one group.
    fn exchange(&mut self, exchange: &Exchange, at: Timestamp) -> Reply {
        let Exchange { id, issuer: name, trust, caller, claims, .. } = exchange;
        let rejected = |reason| Err(Rejection::InvalidAuth { what: "the sign-in".to_owned(), reason });
        let Some(issuer) = self.issuers.iter().find(|issuer| issuer.trust() == *trust) else {
            return rejected(format!("the issuer {name} has changed meanwhile: sign in again"));
        };
        let grant = &issuer.grants[0];
        if !claims["groups"].contains(&grant.claims["groups"]) {
            return rejected(format!("no grant of {name} matches the claims"));
        }
        let ends = Some(at.after(Duration::from_secs(issuer.lifetime_secs)));
        let name = Arc::clone(caller);
        let roles = grant.roles.clone();
        self.tokens.insert(*id, Bearer { name, roles, ends, parent: None, opens_until: None });
        Ok(CommandOutput::TokenCreated { id: *id })
    }

    /// Creates a code. If its token has too many codes and sessions, drops the one that ends first. [`Self::may`] has
    /// checked the caller.
    fn create_code(&mut self, create: &CreateCode, at: Timestamp) -> Reply {
        let creator = &self.tokens[&create.by];
        let parent = creator.parent.unwrap_or(create.by);
        // Codes and sessions end just before their token.
        let latest = creator.ends.map(|ends| Timestamp(ends.0 - 1));
        let end_after = |time| {
            let wanted = at.after(time);
            latest.map_or(wanted, |latest| latest.min(wanted))
        };
        let name = Arc::clone(&creator.name);
        let roles = creator.roles.clone();
        let ends = Some(end_after(CODE_MAX));
        let opens_until = Some(end_after(SESSION_MAX));

        let children = || self.tokens.iter().filter(|(_, bearer)| bearer.parent == Some(parent));
        let first_to_end = children().min_by_key(|(_, bearer)| bearer.ends).map(|(id, _)| *id);
        if children().count() >= CHILDREN_MAX
            && let Some(id) = first_to_end
        {
            self.tokens.remove(&id);
        }
        self.tokens.insert(create.id, Bearer { name, roles, ends, parent: Some(parent), opens_until });
        Ok(CommandOutput::TokenCreated { id: create.id })
    }

    /// Exchanges a code for a session. [`Self::may`] has checked the code.
    fn open_session(&mut self, open: &OpenSession) -> Reply {
        let code = self.tokens.remove(&open.code).expect("the code is valid");
        self.tokens.insert(open.id, Bearer { ends: code.opens_until, opens_until: None, ..code });
        Ok(CommandOutput::TokenCreated { id: open.id })
    }

    /// Applies a change of the policy to this model, and returns the correct response. Tokens can be required only
    /// while an admin has one that never expires.
    fn change_policy(&mut self, change: &PolicyChange) -> Reply {
        let is_required = change.required.unwrap_or(self.is_required);
        let mut admin_roles = change.admin_roles.clone().unwrap_or_else(|| self.admin_roles.clone());
        admin_roles.sort();
        if is_required && !self.has_lasting_admin(None, &admin_roles) {
            return Err(Rejection::NoAdminLeft);
        }
        self.is_strict = change.strict.unwrap_or(self.is_strict);
        self.is_required = is_required;
        self.admin_roles = admin_roles;
        Ok(CommandOutput::Done)
    }

    /// Whether a token that never expires has one of `admin_roles`. The token `without` does not count.
    fn has_lasting_admin(&self, without: Option<TokenId>, admin_roles: &[Arc<str>]) -> bool {
        let lasting =
            self.tokens.iter().filter(|(id, bearer)| Some(**id) != without && bearer.ends.is_none());
        lasting.flat_map(|(_, bearer)| &bearer.roles).any(|role| admin_roles.contains(role))
    }

    /// Ends an entry. Fails if the state has other tokens or another policy than this model, or stores a
    /// request that no accepted command created.
    pub(crate) fn end(&mut self, committed: &Committed) -> Result<(), String> {
        self.stores_nothing_else(committed)?;
        let after = &committed.after.auth;
        let index = committed.index;
        let was_touched = std::mem::take(&mut self.is_touched);
        if !was_touched && after.tokens_len() == self.tokens.len() {
            return Ok(());
        }
        self.changed = index;
        let stored: Vec<TokenId> = after.tokens().map(|token| token.id).collect();
        if !stored.iter().eq(self.tokens.keys()) {
            return Err(format!("index {index} has the tokens {stored:?}, and not {:?}", self.tokens.keys()));
        }
        let policy = after.policy();
        if (policy.required, policy.strict, &policy.admin_roles)
            != (self.is_required, self.is_strict, &self.admin_roles)
        {
            return Err(format!("index {index} has {policy:?}: {self:?}"));
        }
        Ok(())
    }

    /// Fails if the entry creates a request without a successful command that asks for it.
    fn stores_nothing_else(&self, committed: &Committed) -> Result<(), String> {
        let has_successful_command = |wanted: &CreateRequest| {
            committed.commands.iter().any(|(command, reply)| {
                request_to_create(command).is_some_and(|create| create.id == wanted.id) && reply.is_ok()
            })
        };
        for event in committed.workflow_events() {
            if let WorkflowEvent::RequestCreated { request, .. } = event
                && !has_successful_command(request)
            {
                return Err(format!(
                    "index {} stores a request that no caller was allowed to create: {request:?}",
                    committed.index
                ));
            }
        }
        Ok(())
    }
}

/// Whether `attempt` is the current attempt of a release or a restore, and so may act for it. Returns `None` if that
/// changes within the entry. Rights are not checked, because the callers of simulated releases have all rights.
pub(crate) fn may_attempt(committed: &Committed, attempt: u128) -> Option<bool> {
    let is_current = |state: &State| {
        let has_restore = state.backups.job_of(attempt).is_some_and(|job| job.restore.is_some());
        has_restore || state.compose.run_of(attempt).is_some()
    };
    let [before, after] = [&committed.before, &committed.after].map(is_current);
    (before == after).then_some(before)
}

impl Bearer {
    fn is_over(&self, at: Timestamp) -> bool {
        self.ends.is_some_and(|ends| ends <= at)
    }
}

/// Checks that a command which stores a request has the ACL of the specs that the request was built from, if
/// they are still kept. The error names the wrong ACL.
pub(crate) fn carries_its_acl(author: &Author, command: &Command, specs: &SpecStore) -> Result<(), String> {
    let Some(create) = request_to_create(command) else { return Ok(()) };
    let Some(version) = create.specs.and_then(|id| specs.version(id)) else { return Ok(()) };
    // A file that comes with its request has no ACL.
    if create.request_type.starts_with("run:") {
        return Ok(());
    }

    let files = specs.files(version).map(|(path, text)| (&**path, &**text));
    let expected = marked::acl_of(&create.request_type, files);
    // Steps are for operators under some policies, and the policy may have changed since the call.
    let operators = Acl(vec![AclEntry { role: "operator".into(), admin: true, start: true, stop: true }]);
    let path = format!("{}.yaml", create.request_type);
    let has_steps = specs.files(version).any(|(file, text)| **file == *path && !text.contains("sequences:"));

    let is_expected_acl = |acl: &Acl| *acl == expected || (has_steps && *acl == operators);
    if author.acl.as_ref().is_some_and(is_expected_acl) {
        return Ok(());
    }
    let kind = &create.request_type;
    let id = version.id;
    Err(format!("{:?} is carried for {kind}, and {id} has {expected:?}", author.acl))
}

fn request_to_create(command: &Command) -> Option<&CreateRequest> {
    match command {
        Command::CreateRequest(create) => Some(create),
        Command::CreateWithTerms(with_policy) => Some(&with_policy.create),
        Command::StartChild(start) => Some(&start.child.create),
        Command::Trigger(TriggerCommand::Fire(fire)) => Some(&fire.request.as_ref().ok()?.create),
        _ => None,
    }
}

fn has_role(roles: &[Arc<str>], role: &str) -> bool {
    roles.iter().any(|own| **own == *role)
}

/// The right that a command needs, as the audit names it; `None` if only the cluster itself proposes it.
fn required_right(command: &Command) -> Option<&'static str> {
    Some(match command {
        Command::PutVariable { .. } | Command::DeleteVariable { .. } => "variables:write",
        Command::SetSetting(_) | Command::DrainNode { .. } | Command::UndrainNode { .. } => "cluster:write",
        Command::CreateRequest(_) | Command::CreateWithTerms(_) | Command::DecideApproval(_) => {
            "requests:start"
        }
        Command::StopRequest(_) | Command::PauseRequest(_) | Command::ResumeRequest(_) => "requests:stop",
        Command::PushSpecs(_) | Command::RevertSpecs(_) => "specs:write",
        Command::Secrets(_) => "secrets:write",
        Command::PutCompose(_) | Command::Stack(_) => "lrps:write",
        Command::Certificates(command) if matches!(**command, CertificateCommand::Retry { .. }) => {
            "lrps:write"
        }
        Command::Certificates(_) | Command::Auth(AuthCommand::ChangeProject(_)) => "auth:admin",
        Command::Trigger(command)
            if !matches!(command, TriggerCommand::Declare { .. } | TriggerCommand::NoteIncident { .. }) =>
        {
            "requests:start"
        }
        Command::Lrp(
            LrpCommand::Desire(_)
            | LrpCommand::Update(_)
            | LrpCommand::Remove { .. }
            | LrpCommand::Kill { .. }
            | LrpCommand::UpsertDomain { .. }
            | LrpCommand::Apply(_)
            | LrpCommand::RestartAll(_)
            | LrpCommand::Promote(_)
            | LrpCommand::Rebalance { .. }
            | LrpCommand::Revert { .. },
        )
        | Command::Task(TaskCommand::Desire(_) | TaskCommand::Cancel { .. } | TaskCommand::Delete { .. }) => {
            "lrps:write"
        }
        Command::Auth(
            AuthCommand::CreateToken(_) | AuthCommand::RevokeToken { .. } | AuthCommand::ChangePolicy(_),
        ) => "auth:admin",
        Command::Auth(AuthCommand::SetIssuers(_)) => "auth:admin",
        Command::Members(command) if !matches!(command, MembersCommand::Admit(_)) => "auth:admin",
        Command::Workers(
            WorkersCommand::Invite(_) | WorkersCommand::Remove { .. } | WorkersCommand::SetLabels(_),
        ) => "auth:admin",
        Command::Release | Command::Volume(VolumeCommand::Remove { .. }) => "auth:admin",
        Command::Volume(VolumeCommand::BeginTransfer {
            kind: TransferKind::Move { .. } | TransferKind::Recover { .. },
            ..
        }) => "cluster:write",
        Command::Volume(VolumeCommand::Create { .. } | VolumeCommand::BeginTransfer { .. }) => "lrps:write",
        Command::Volume(VolumeCommand::Move { .. }) => "cluster:write",
        Command::Auth(AuthCommand::RecordExec(_)) => "lrps:exec",
        Command::Backups(command) => match **command {
            BackupsCommand::Claim { .. }
            | BackupsCommand::Report { .. }
            | BackupsCommand::Start { by: None, .. } => {
                return None;
            }
            BackupsCommand::Enable(_)
            | BackupsCommand::Disable
            | BackupsCommand::Delete { .. }
            | BackupsCommand::Start { subject: BackupSubject::Cluster, .. } => "auth:admin",
            _ => "lrps:write",
        },
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use capstan_model::{
        auth::{AclEntry, CreateToken, token::SecretHash},
        machine::command::WriteCondition,
    };

    use super::*;

    fn token(number: u8, roles: &[&str], lifetime_secs: Option<u64>) -> AuthCommand {
        AuthCommand::CreateToken(Box::new(CreateToken {
            id: TokenId([number; 8]),
            caller: "ann".into(),
            roles: roles.iter().map(|role| Arc::from(*role)).collect(),
            hash: SecretHash([0; 32]),
            created_by: "".into(),
            lifetime_secs,
        }))
    }

    fn author(number: u8, acl: Option<Acl>) -> Author {
        Author { name: "ann".into(), credential: Credential::Token(TokenId([number; 8])), acl, project: None }
    }

    const AT: Timestamp = Timestamp(1_000_000_000);

    #[test]
    fn a_caller_may_what_his_roles_say_until_his_token_is_gone() {
        let mut callers = Callers::default();
        let put = Command::PutVariable {
            name: "a".parse().expect("a legal name"),
            value: "x".into(),
            condition: WriteCondition::Any,
        };
        let required = PolicyChange { required: Some(true), ..PolicyChange::default() };
        assert!(callers.may(Some(&Author::anonymous()), &put, AT));
        let refused = callers.execute(&AuthCommand::ChangePolicy(required.clone()), AT);
        assert_eq!(refused, Err(Rejection::NoAdminLeft));
        for token in
            [token(1, &["admin"], None), token(2, &["variables:write"], Some(1)), token(3, &["read"], None)]
        {
            assert!(callers.execute(&token, AT).is_ok());
        }
        assert_eq!(callers.execute(&AuthCommand::ChangePolicy(required), AT), Ok(CommandOutput::Done));
        let may = |callers: &Callers, number| callers.may(Some(&author(number, None)), &put, AT);
        assert_eq!([1, 2, 3, 4].map(|number| may(&callers, number)), [true, true, false, false]);
        assert!(!callers.may(Some(&Author::anonymous()), &put, AT) && callers.may(None, &put, AT));
        let later = AT.after(Duration::from_secs(1));
        assert!(!callers.may(Some(&author(2, None)), &put, later), "its time is over");
        let revoke = |number| AuthCommand::RevokeToken { id: TokenId([number; 8]) };
        assert_eq!(callers.execute(&revoke(1), AT), Err(Rejection::NoAdminLeft));
        assert_eq!(callers.execute(&revoke(2), AT), Ok(CommandOutput::Done));
        assert!(!may(&callers, 2), "it was revoked");
    }

    #[test]
    fn a_code_opens_one_session() {
        let mut callers = Callers::default();
        assert!(callers.execute(&token(1, &["read"], None), AT).is_ok());
        let id = |number| TokenId([number; 8]);
        let hash = SecretHash([0; 32]);
        let code = AuthCommand::CreateCode(Box::new(CreateCode { id: id(2), by: id(1), hash }));
        let open = AuthCommand::OpenSession(Box::new(OpenSession { code: id(2), id: id(3), hash }));
        let may =
            |callers: &Callers, command: &AuthCommand| callers.may(None, &Command::Auth(command.clone()), AT);
        assert!(may(&callers, &code) && !may(&callers, &open));
        assert!(callers.execute(&code, AT).is_ok());
        assert!(may(&callers, &open) && callers.roles(Credential::Token(id(2)), AT).is_none());
        assert!(callers.execute(&open, AT).is_ok());
        assert!(!may(&callers, &open) && callers.roles(Credential::Token(id(3)), AT).is_some());
        assert!(callers.execute(&AuthCommand::RevokeToken { id: id(1) }, AT).is_ok());
        assert!(callers.roles(Credential::Token(id(3)), AT).is_none(), "it ends with its token");
    }

    #[test]
    fn an_acl_says_who_stops() {
        let mut callers = Callers::default();
        assert!(callers.execute(&token(1, &["deploy"], None), AT).is_ok());
        let stop = Command::StopRequest(capstan_model::requests::command::StopRequest {
            request: "9m4e2mr0ui3e8a215n4g".parse().expect("an xid"),
            force: false,
        });
        let entry = |role: &str, start, stop| AclEntry { role: role.into(), admin: false, start, stop };
        let may = |entries: Vec<AclEntry>| callers.may(Some(&author(1, Some(Acl(entries)))), &stop, AT);
        assert!(may(vec![]) && may(vec![entry("deploy", false, true)]));
        assert!(!may(vec![entry("deploy", true, false)]) && !may(vec![entry("other", true, true)]));
    }
}
