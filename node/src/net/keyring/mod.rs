//! The keys of secrets on this node. Members get them from each other, over their authenticated connections.
//!
//! A key becomes current only after a majority of the voters has stored it. So it survives what the log
//! survives. Other members fetch it as soon as their state names it.

mod file;

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use capstan_api::ports::{KeyError, SecretKeys};
use capstan_model::{
    ids::NodeId,
    secrets::{Key, KeyId},
};
use capstan_raft_store::{
    handle::ClusterHandle,
    peer::{Channel, Transport},
    ports::Entropy,
    runtime,
};
use futures::{
    FutureExt, StreamExt,
    future::{BoxFuture, ready},
    stream::FuturesUnordered,
};
use serde::{Serialize, de::DeserializeOwned};
use tokio::time::timeout;

pub use self::file::KeyFile;
use crate::net::calls::{GET_KEY, PeerCall, STORE_KEY};

/// The time limit of a call to another node.
const CALL_MAX: Duration = Duration::from_secs(2);
/// The time between two attempts to fetch a missing key, or to drop an old one.
const CHECK_EVERY: Duration = Duration::from_secs(10);
/// The same while the state needs no key.
const CHECK_WITHOUT_KEYS_EVERY: Duration = Duration::from_secs(3_600);

/// Keeps keys across restarts.
pub trait KeyStore: Send + Sync + 'static {
    /// # Errors
    /// The keys exist and cannot be read.
    fn load(&self) -> io::Result<Vec<Key>>;

    /// Replaces all keys, durably.
    ///
    /// # Errors
    /// They cannot be written.
    fn save(&self, keys: &[Key]) -> io::Result<()>;
}

/// The keys of secrets on this node. Cheap to clone.
#[derive(Clone)]
pub struct Keyring(Arc<KeyringState>);

struct KeyringState {
    cluster: ClusterHandle,
    transport: Arc<dyn Transport>,
    entropy: Arc<dyn Entropy>,
    store: Box<dyn KeyStore>,
    keys: Mutex<BTreeMap<KeyId, Key>>,
    /// Held during a change, so that readers of `keys` never wait for the disk.
    changing: Mutex<()>,
}

impl Keyring {
    /// Creates the keyring with the keys that `store` has saved.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn open(
        store: Box<dyn KeyStore>,
        cluster: ClusterHandle,
        transport: Arc<dyn Transport>,
        entropy: Arc<dyn Entropy>,
    ) -> io::Result<Self> {
        let keys = Mutex::new(store.load()?.into_iter().map(|key| (key.id(), key)).collect());
        Ok(Self(Arc::new(KeyringState {
            cluster,
            transport,
            entropy,
            store,
            keys,
            changing: Mutex::default(),
        })))
    }

    /// A key of this node.
    pub fn own(&self, id: KeyId) -> Option<Key> {
        self.keys().get(&id).cloned()
    }

    /// Stores a key durably.
    ///
    /// # Errors
    /// The reason why it cannot be written.
    pub async fn store(&self, key: Key) -> Result<(), KeyError> {
        self.change(move |keys| _ = keys.insert(key.id(), key)).await
    }

    /// Fetches the keys that the state names, and drops those that it no longer needs, until the node stops.
    pub async fn follow(self) {
        let mut changes = self.0.cluster.watch_nodes();
        loop {
            let (needed, obsolete) = {
                let view = self.0.cluster.view();
                let secrets = &view.state().secrets;
                let now = view.state().log_time();
                let obsolete: Vec<KeyId> =
                    self.keys().keys().copied().filter(|id| secrets.is_dropped(*id, now)).collect();
                (secrets.needed_keys(now).collect::<Vec<_>>(), obsolete)
            };
            for id in &needed {
                if let Err(reason) = self.get(*id).await {
                    tracing::warn!(%reason, "this node lacks a key of the secrets");
                }
            }
            if !obsolete.is_empty()
                && let Err(reason) =
                    self.change(move |keys| keys.retain(|id, _| !obsolete.contains(id))).await
            {
                tracing::warn!(%reason, "cannot drop an old key of the secrets");
            }

            let wait = if needed.is_empty() { CHECK_WITHOUT_KEYS_EVERY } else { CHECK_EVERY };
            if let Ok(Err(_closed)) = timeout(wait, changes.changed()).await {
                return;
            }
        }
    }

    /// Applies a change to a copy of the keys and saves that. Readers see the change only once it is durable.
    async fn change(
        &self,
        change: impl FnOnce(&mut BTreeMap<KeyId, Key>) + Send + 'static,
    ) -> Result<(), KeyError> {
        let ring = self.clone();
        let save = move || {
            let _changing = ring.0.changing.lock().expect("no holder panics");
            let mut keys = ring.keys().clone();
            change(&mut keys);
            ring.0.store.save(&keys.values().cloned().collect::<Vec<_>>())?;
            *ring.keys() = keys;
            Ok::<_, io::Error>(())
        };
        let saved = runtime::spawn_blocking(save).await.flatten();
        saved.map_err(|error| KeyError::NotStored { node: self.0.cluster.node_id(), error })
    }

    fn keys(&self) -> MutexGuard<'_, BTreeMap<KeyId, Key>> {
        self.0.keys.lock().expect("no holder panics")
    }

    /// Calls all other members at once. A node that does not respond is left out.
    fn call_others<Q, A>(
        &self,
        call: &'static PeerCall<Q, A>,
        request: &Q,
    ) -> impl futures::Stream<Item = (NodeId, A)> + use<Q, A>
    where
        Q: Serialize + DeserializeOwned,
        A: Serialize + DeserializeOwned,
    {
        let view = self.0.cluster.view();
        let me = self.0.cluster.node_id();
        let others = view.state().members.present().map(|(node, _)| node).filter(|node| *node != me);
        let calls = others.map(|node| {
            let reply = self.0.transport.call(node, Channel::Forward, call.request(request), CALL_MAX);
            reply.map(move |reply| Some((node, call.read_reply(reply.ok()?).ok()?)))
        });
        calls.collect::<FuturesUnordered<_>>().filter_map(ready)
    }
}

impl SecretKeys for Keyring {
    /// Returns a key, after fetching it from another member and storing it if this node lacks it. The key counts as
    /// lost only if every member has replied that it lacks it.
    fn get(&self, id: KeyId) -> BoxFuture<'static, Result<Key, KeyError>> {
        let ring = self.clone();
        async move {
            if let Some(key) = ring.own(id) {
                return Ok(key);
            }
            let members = ring.0.cluster.view().state().members.present().count();
            let mut replies = ring.call_others(&GET_KEY, &id);
            // The members that are known to lack the key, beginning with this node.
            let mut lacking = 1;
            while let Some((_, key)) = replies.next().await {
                if let Some(key) = key.filter(|key| key.id() == id) {
                    return ring.store(key.clone()).await.map(|()| key);
                }
                lacking += 1;
            }
            Err(if lacking == members { KeyError::Lost(id) } else { KeyError::Missing(id) })
        }
        .boxed()
    }

    /// Generates a key, and stores it on all members that respond. Fails unless a majority of the voters has it.
    fn create(&self) -> BoxFuture<'static, Result<Key, KeyError>> {
        let ring = self.clone();
        async move {
            let halves = [(); 2].map(|()| ring.0.entropy.u128().to_be_bytes());
            let key = Key(halves.concat().try_into().expect("two halves have 32 bytes"));
            ring.store(key.clone()).await?;

            let voters = ring.0.cluster.status().voters;
            let stored = ring
                .call_others(&STORE_KEY, &key)
                .filter_map(|(node, stored)| ready(stored.ok().map(|()| node)));
            let mut holders: Vec<NodeId> = stored.collect().await;
            holders.push(ring.0.cluster.node_id());

            let voters_with_key = voters.iter().filter(|voter| holders.contains(voter)).count();
            if 2 * voters_with_key > voters.len() {
                return Ok(key);
            }
            Err(KeyError::NoMajority { count: voters_with_key, voters: voters.len() })
        }
        .boxed()
    }
}
