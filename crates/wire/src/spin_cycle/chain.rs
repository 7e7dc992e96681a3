//! The jobs of a request and their order.

use std::collections::BTreeMap;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};
use serde_json::{Map, Value};

use super::State;

/// The job graph (chain) of a request: acyclic, with one first and one last job.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct JobChain {
    /// The request's id.
    pub request_id: String,
    /// The jobs, by id.
    pub jobs: BTreeMap<String, Job>,
    /// The direct successors of each job, by id. Jobs without successors are left out.
    pub adjacency_list: BTreeMap<String, Vec<String>>,
    /// The state of the chain.
    pub state: State,
    /// The number of complete jobs.
    pub finished_jobs: u64,
}

/// One job in the job graph (chain) of a request.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct Job {
    /// The job's id: four characters, unique within the request.
    pub id: String,
    /// The name of the job's node in the spec.
    pub name: String,
    /// The job type.
    #[serde(rename = "type")]
    pub kind: String,
    /// The data that the job type stored when the job was created: base64, omitted if empty.
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        serialize_with = "to_base64",
        deserialize_with = "from_base64"
    )]
    #[cfg_attr(feature = "schemas", schemars(with = "String"))]
    pub bytes: Vec<u8>,
    /// The job's state.
    pub state: State,
    /// The args that the job was created with; omitted without any.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub args: Map<String, Value>,
    /// The data from earlier jobs; omitted without any.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub data: Map<String, Value>,
    /// The number of retries after a failed try.
    pub retry: u64,
    /// The wait between tries, such as `1m30s`; omitted if empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub retry_wait: String,
    /// The first job of the job's sequence.
    pub sequence_id: String,
    /// The number of retries of the whole sequence; 0 except on its first job.
    pub sequence_retry: u64,
    /// The wait between tries of the sequence; omitted if empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub sequence_retry_wait: String,
}

impl JobChain {
    /// The jobs in the order of their dependencies, then of their ids. Leaves out jobs of a cycle, which no
    /// server creates.
    pub fn in_order(&self) -> Vec<&Job> {
        // Kahn's algorithm: a job joins the next layer once all its predecessors are in the result.
        let mut in_degrees: BTreeMap<&str, usize> = self.jobs.keys().map(|id| (id.as_str(), 0)).collect();
        for successor in self.adjacency_list.values().flatten() {
            if let Some(count) = in_degrees.get_mut(successor.as_str()) {
                *count += 1;
            }
        }

        let mut layer: Vec<&str> =
            in_degrees.iter().filter(|(_, count)| **count == 0).map(|(id, _)| *id).collect();
        let mut ordered = Vec::with_capacity(self.jobs.len());
        while !layer.is_empty() {
            let mut next_layer = Vec::new();
            for id in layer {
                ordered.extend(self.jobs.get(id));
                for successor in self.adjacency_list.get(id).into_iter().flatten() {
                    if let Some(count) = in_degrees.get_mut(successor.as_str()) {
                        *count -= 1;
                        if *count == 0 {
                            next_layer.push(successor.as_str());
                        }
                    }
                }
            }
            layer = next_layer;
        }
        ordered
    }
}

fn to_base64<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&STANDARD.encode(bytes))
}

fn from_base64<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
    let text = Option::<String>::deserialize(deserializer)?.unwrap_or_default();
    STANDARD.decode(text).map_err(|e| D::Error::custom(format!("not base64: {e}")))
}
