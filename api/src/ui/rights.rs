//! What the reader of a page may do, so that no button offers more.

use capstan_model::{
    auth::{
        Acl, AuthPolicy, Operation, authorise,
        projects::{ObjectKind, is_granted},
        sufficient_roles,
    },
    requests::spec::Specs,
};

use super::PageInput;
use crate::context::auth::requests::check;

impl PageInput {
    pub(super) fn policy(&self) -> &AuthPolicy {
        self.view.state().auth.policy()
    }

    pub(super) fn owner(&self, kind: ObjectKind, name: &str) -> Option<&str> {
        self.policy().projects.owner(&kind.named(name))
    }

    /// Whether the reader may do an operation. `project` is that of the object, and `acl` that of the request to
    /// start or stop.
    pub(super) fn may(&self, operation: Operation, acl: Option<&Acl>, project: Option<&str>) -> bool {
        authorise(self.policy(), &self.caller, operation, acl).is_ok()
            || project.is_some_and(|project| is_granted(self.policy(), &self.caller, operation, acl, project))
    }

    /// Returns a message with the roles that would allow `operation`, or `None` if the reader may do it. Pages show it
    /// as `Action::refused`.
    pub(super) fn missing_role(
        &self,
        operation: Operation,
        acl: Option<&Acl>,
        project: Option<&str>,
    ) -> Option<String> {
        if self.may(operation, acl, project) {
            return None;
        }
        let roles = sufficient_roles(self.policy(), operation, acl).into_iter().map(|role| match project {
            Some(project) if !role.contains('@') => format!("{role}@{project}"),
            _ => role,
        });
        Some(format!("needs the role {}", roles.collect::<Vec<_>>().join(" or ")))
    }

    /// As [`Self::missing_role`], but outside projects it returns the error message of the API.
    pub(super) fn refusal(
        &self,
        operation: Operation,
        acl: Option<&Acl>,
        project: Option<&str>,
    ) -> Option<String> {
        match project {
            Some(_) => self.missing_role(operation, acl, project),
            None => check(self.policy(), &self.caller, operation, acl).err().map(|denied| denied.to_string()),
        }
    }

    /// Whether to link to the list of request types. Without any type, that page explains how to push one.
    pub(super) fn may_start_any(&self, specs: Option<&Specs>) -> bool {
        let mut types =
            specs.into_iter().flat_map(Specs::sequences).filter(|spec| spec.is_request).peekable();
        if types.peek().is_none() {
            return self.may(Operation::WriteSpecs, None, None);
        }
        types.any(|spec| {
            let acl = Acl::of_request(spec, self.policy());
            self.may(Operation::Start, Some(&acl), spec.project.as_deref())
        })
    }
}
