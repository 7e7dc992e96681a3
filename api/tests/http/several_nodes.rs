//! Streams that resume at another node.

use capstan_testing::three_nodes::{Cluster, put, until};
use http::{HeaderMap, StatusCode};

use crate::{
    node::api_family,
    streams::{Blocks, Next, follow, open},
};

const VARIABLES: &str = "/cluster/v1/events?kind=variable";

fn index(headers: &HeaderMap) -> u64 {
    headers["x-capstan-index"].to_str().unwrap().parse().unwrap()
}

#[tokio::test]
async fn a_reader_resumes_at_another_node_once_that_has_caught_up() {
    let cluster = Cluster::start().await;
    let leader = cluster.leader().await;
    let away = if leader == 3 { 2 } else { 3 };
    let here = api_family(cluster.node(leader));
    let there = api_family(cluster.node(away));
    let mut reader = follow(&here, VARIABLES, None).await;
    put(cluster.node(leader), "a", 1).await.unwrap();
    let first = reader.event().await;
    let follower = cluster.node(away).clone();
    until("the other node has the event", || follower.view().state().history.next() > 0).await;
    assert_eq!(follow(&there, VARIABLES, Some("0-0")).await.event().await, first, "the same on every node");

    cluster.net.isolate(away);
    put(cluster.node(leader), "b", 1).await.unwrap();
    put(cluster.node(leader), "c", 1).await.unwrap();
    let second = reader.event().await;
    let third = reader.event().await;
    drop(reader);
    // The partitioned node sends the events that it has. It does not mistake the id of a later one for that of
    // another cluster.
    let mut behind = follow(&there, &format!("{VARIABLES}&consistency=stale"), Some(&first.id)).await;
    assert_eq!(open(&there, VARIABLES, Some(&second.id)).await.status(), StatusCode::SERVICE_UNAVAILABLE);

    cluster.net.heal();
    let response = open(&there, VARIABLES, Some(&second.id)).await;
    assert_eq!(response.status(), StatusCode::OK);
    let (reached, _) = second.id.split_once('-').unwrap();
    assert!(index(response.headers()) >= reached.parse().unwrap(), "the response waited for the event");
    let mut reader = Blocks::new(response.into_body());
    assert_eq!(reader.event().await, third);
    assert_eq!(behind.event().await, second, "no event is lost");
    assert_eq!(behind.event().await, third);
}

#[tokio::test]
async fn a_cut_off_node_sends_its_readers_to_another() {
    let cluster = Cluster::start().await;
    let away = if cluster.leader().await == 3 { 2 } else { 3 };
    let there = api_family(cluster.node(away));
    let mut reader = follow(&there, VARIABLES, None).await;
    cluster.net.isolate(away);
    while reader.any().await != Next::Broken {}
    let refused = open(&there, VARIABLES, Some("0-0")).await;
    assert_eq!(refused.status(), StatusCode::SERVICE_UNAVAILABLE);
    cluster.net.heal();
    let node = cluster.node(away).clone();
    until("the node is in touch again", || node.is_acknowledged()).await;
    drop(follow(&there, VARIABLES, Some("0-0")).await);
}
