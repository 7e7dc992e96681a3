//! Machines join, leave, are lost and move while clients write.

use capstan_client::cluster::InvitationCreate;

use crate::{
    cluster::strangers,
    harness::{Cluster, Rounds, cli::User, until, writers::Writers},
    ports::free_address,
};

const WRITERS: usize = 16;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_grows_and_shrinks_without_losing_a_write() {
    // `CAPSTAN_ROUNDS` is the largest number of voters here: 3, 5 or 7.
    let rounds = Rounds::or(5);
    let mut cluster = Cluster::found().await;
    // They call the first node, which is the only one that stays for certain.
    let writers = Writers::start(&cluster, WRITERS);
    cluster.node(1).client().put_setting("voters", &rounds.count.to_string()).await.unwrap();
    let mut all = vec![1];
    while all.len() < rounds.count {
        all.push(cluster.join(&InvitationCreate::default()).await);
    }
    cluster.voters_are(&all).await;
    let grown_at = cluster.node(1).status().await.unwrap().applied;
    let agreed_at = cluster.states_agree(grown_at, async || writers.progress(50).await).await;
    println!("{} voters with equal states at index {agreed_at}", all.len());

    let user = User::of(&cluster.addresses(&[1]));
    while all.len() > 3 {
        let leaving = all.pop().expect("there are more than three");
        user.done(&["node", "remove", &leaving.to_string(), "--wait", "--yes"]).await;
        let status = cluster.node(leaving).exit().await;
        assert!(status.success(), "node {leaving} was removed, and ended with {status}");
        cluster.nodes.retain(|node| node.id != leaving);
    }
    cluster.voters_are(&all).await;
    let summary = writers.stop_and_verify().await;
    println!("from 1 voter to {} and back to 3: {summary}", rounds.count);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_a_lost_machine_is_replaced_and_the_others_move() {
    let mut cluster = Cluster::found().await;
    let writers = Writers::start(&cluster, WRITERS);
    for _ in 0..2 {
        cluster.join(&InvitationCreate::default()).await;
    }
    cluster.voters_are(&[1, 2, 3]).await;
    let user = User::of(&cluster.addresses(&[1, 2]));
    user.done(&["node", "lead", "2"]).await;
    assert_eq!(cluster.leader().await, 2);
    let refused = user.run(&["node", "remove", "3", "--lost", "--yes"]).await;
    assert!(refused.code != 0 && refused.err.contains("node n3 is active"), "{refused:?}");

    // One command and its printed token replace the machine. The cluster always has three voters.
    cluster.node(3).kill();
    let replaces = InvitationCreate { replaces: Some(3), ..InvitationCreate::default() };
    assert_eq!(cluster.join(&replaces).await, 4);
    until("the vote of the lost node to move", async || {
        let status = cluster.nodes[0].status().await?;
        assert!(status.voters.len() >= 3, "{status:?}");
        (status.voters == [1, 2, 4]).then_some(())
    })
    .await;
    cluster
        .every_status("the removal of the lost node", |status| {
            status.members.iter().map(|member| member.id).eq([1, 2, 4])
        })
        .await;

    // The old machine returns with its disk. Its log does not have its removal, so the others refuse it.
    cluster.node(3).start();
    let node = cluster.node(3);
    let status = node.exit().await;
    assert_eq!(status.code(), Some(78), "a removed node ended with {status}");
    assert!(node.logged("was removed from") > 0);
    let lost = node.data.clone();
    cluster.nodes.retain(|node| node.id != 3);
    writers.progress(200).await;
    println!("a lost machine was replaced: {}", writers.stop_and_verify().await);

    // All machines get other addresses. The address of one is enough to find the others.
    for node in &mut cluster.nodes {
        node.kill();
        node.http = free_address();
        node.peer = free_address();
        node.configure_alone();
    }
    let hint = cluster.node(1).peer.to_string();
    cluster.node(1).start();
    for moved in [2, 4] {
        cluster.node(moved).start_with(&["--peers", &hint]);
    }
    cluster.all_ready().await;
    cluster.voters_are(&[1, 2, 4]).await;
    // They keep the addresses, so the next start needs no hint.
    cluster.node(4).stop().await;
    cluster.node(4).start();
    cluster.all_ready().await;
    strangers::are_refused(&cluster, &lost).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_node_is_replaced_and_an_old_member_finds_the_new_one() {
    let mut cluster = Cluster::found().await;
    assert_eq!(cluster.join(&InvitationCreate::default()).await, 2);
    cluster.node(2).stop().await;

    // The founder hands its vote and its work to the new node, and leaves.
    let replaces = InvitationCreate { replaces: Some(1), ..InvitationCreate::default() };
    assert_eq!(cluster.join(&replaces).await, 3);
    let status = cluster.node(1).exit().await;
    assert!(status.success(), "a replaced node ended with {status}");
    cluster.nodes.retain(|node| node.id != 1);

    // Node 2 knows no member but the founder. A join token leads it to the present ones.
    let invitation = cluster.node(3).client().invite(&InvitationCreate::default()).await.unwrap();
    cluster.node(2).start_with(&["--join", &invitation.token]);
    cluster.node(2).ready().await;
    cluster
        .every_status("the same two members", |status| {
            status.members.iter().map(|member| member.id).eq([2, 3])
        })
        .await;
    cluster.end().await;
}
