//! The cells that pins and fixed ports leave to a piece of work. The auction and apply both use these rules.

use std::sync::Arc;

use crate::{
    ids::NodeId,
    lrp::{actual::ActualKey, bindings::Bindings, publish::Publish},
    rejection::Rejection,
    state::State,
    volumes,
};

/// [`Bindings`] with the present places of their volumes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Constraints {
    pub pin: Pin,
    pub ports: Vec<Publish>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Pin {
    #[default]
    Anywhere,
    To(NodeId),
    /// No cell may run the work, for this reason.
    Nowhere(Arc<str>),
}

impl Constraints {
    pub fn of(state: &State, bindings: Option<&Bindings>) -> Self {
        let Some(bindings) = bindings else { return Self::default() };
        let pin = match volumes::pin(&state.volumes, bindings) {
            Ok(node) => node.map_or(Pin::Anywhere, Pin::To),
            Err(rejection) => Pin::Nowhere(rejection.to_string().into()),
        };
        Self { pin, ports: bindings.ports.clone() }
    }

    /// Only index 0 may mount volumes. Commands refuse more instances, but an update that has added some may
    /// fail, and return to a version with volumes.
    pub fn of_instance(state: &State, key: &ActualKey, bindings: Option<&Bindings>) -> Self {
        let mut constraints = Self::of(state, bindings);
        if key.index > 0 && bindings.is_some_and(|bindings| !bindings.volumes.is_empty()) {
            let reason = Rejection::OneInstanceOnly { guid: key.guid.clone() };
            constraints.pin = Pin::Nowhere(reason.to_string().into());
        }
        constraints
    }

    /// Whether the pin allows this node.
    pub(crate) fn allow(&self, node: NodeId) -> bool {
        match self.pin {
            Pin::Anywhere => true,
            Pin::To(pinned) => pinned == node,
            Pin::Nowhere(_) => false,
        }
    }

    /// A port of the work that one of those on a cell rules out.
    pub(crate) fn taken_port<'a>(&self, on_cell: impl IntoIterator<Item = &'a Publish>) -> Option<Publish> {
        if self.ports.is_empty() || mutant!("port-given-twice") {
            return None;
        }
        on_cell
            .into_iter()
            .find_map(|taken| self.ports.iter().find(|port| port.collides_with(taken)))
            .copied()
    }
}
