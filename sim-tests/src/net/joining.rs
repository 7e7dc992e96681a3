//! Machines that ask a member to let them join the cluster.

use std::{sync::Arc, time::Duration};

use capstan_model::{auth::token::SecretHash, cluster::members::JoinToken, sometimes};
use capstan_node::net::worker::admission::{self, Application};
use capstan_raft_store::peer::{JoinRefusal, JoinRequest, JoinResult};
use futures::FutureExt;
use tokio::sync::oneshot;

use super::{
    CLIENTS, Endpoint, HTTP_BYTES, Net, Services,
    rules::{Leg, Place, Way},
};

/// A machine waits this long for a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(8);

/// The reason why a machine has not joined.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum NotJoined {
    /// No response came. The machine may be a member.
    Unanswered,
    /// The member refuses it, or does not know the invitation.
    Refused(String),
}

impl Net {
    /// Asks the member at `address` to admit `machine` to the cluster, with the invitation in `token`.
    pub(crate) async fn join(
        &self,
        token: &JoinToken,
        address: &str,
        machine: &Endpoint,
    ) -> Result<JoinResult, NotJoined> {
        let request = JoinRequest {
            invitation: token.id,
            hash: token.hash(),
            key: machine.key,
            address: Arc::clone(&machine.address),
            newest: machine.newest,
        };
        self.request_join_at(address, |services| async move {
            check_secret(services.peers.invitation(request.invitation), request.hash)?;
            services.peers.join(request).await
        })
        .await
    }

    /// Asks the member at `address` to admit a machine as a worker.
    pub(crate) async fn join_as_worker(
        &self,
        address: &str,
        application: Application,
    ) -> Result<JoinResult, NotJoined> {
        self.request_join_at(address, |services| async move {
            check_secret(admission::invitation(&services.cluster, application.invitation), application.hash)?;
            admission::admit(&services.cluster, application).await
        })
        .await
    }

    /// Sends a join request to the member at `address`, runs `decide` as a task of that member, and returns its
    /// decision. The request and the response take time, and either may be lost.
    async fn request_join_at<F>(
        &self,
        address: &str,
        decide: impl FnOnce(Services) -> F + Send + 'static,
    ) -> Result<JoinResult, NotJoined>
    where
        F: Future<Output = Result<JoinResult, JoinRefusal>> + Send + 'static,
    {
        let Some((to, arrives_after)) = self.route_to(address) else { return Err(NotJoined::Unanswered) };
        tokio::time::sleep(arrives_after).await;

        let (decision_sender, decision) = oneshot::channel();
        let services = self.lock().stations.get(&to).and_then(|station| station.services.clone());
        let services = services.ok_or(NotJoined::Unanswered)?;
        // The machine may have given up.
        let respond = move |joined: Result<JoinResult, JoinRefusal>| drop(decision_sender.send(joined));
        self.give(to, Box::new(move || Box::pin(decide(services).map(respond))));
        let decided = tokio::time::timeout(RESPONSE_TIMEOUT, decision).await;
        let Ok(Ok(joined)) = decided else { return Err(NotJoined::Unanswered) };

        let Some(arrives_after) = self.transit_time(to, CLIENTS, Leg::Answer) else {
            sometimes!("the answer to a machine that has joined is lost", joined.is_ok());
            return Err(NotJoined::Unanswered);
        };
        tokio::time::sleep(arrives_after).await;
        joined.map_err(|refusal| NotJoined::Refused(refusal.to_string()))
    }

    /// The member at an address, and the time that a message to it takes.
    fn route_to(&self, address: &str) -> Option<(Place, Duration)> {
        let to = self.lock().listener(address)?;
        Some((to, self.transit_time(CLIENTS, to, Leg::Call)?))
    }

    /// The time that a message takes, unless it is lost.
    pub(super) fn transit_time(&self, from: Place, to: Place, leg: Leg) -> Option<Duration> {
        let inner = &mut *self.lock();
        let way = Way { from, to, leg, channel: None, bytes: HTTP_BYTES, copies_max: 1 };
        let fate = inner.post.rules.decide(&way, &mut inner.post.rng);
        let is_lost = fate.copies == 0 || fate.is_held;
        if is_lost { None } else { Some(fate.takes) }
    }
}

/// Checks that the hash which the joining machine has `shown` is the one that the member has `known` for the
/// invitation. This stands for the exchange in which both prove that they know its secret.
fn check_secret(known: Result<SecretHash, JoinRefusal>, shown: SecretHash) -> Result<(), JoinRefusal> {
    if known == Ok(shown) {
        return Ok(());
    }
    Err(JoinRefusal::Lasting("this member does not know the invitation".to_owned()))
}
