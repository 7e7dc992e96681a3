//! `capstan run` with a workspace, while things go wrong.

use std::fs;

use crate::harness::{Cluster, Plan, cli::User};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_run_outlives_the_server_of_its_caller_but_not_its_workspace() {
    let mut cluster = Cluster::start_newest(Plan::default()).await;
    let token = cluster.invite_workers(1).await;
    let worker = cluster.place_worker("");
    cluster.join_worker(worker, &token).await;
    let leader = cluster.leader().await;
    let user = User::of(&cluster.addresses(&[vec![leader], cluster.others(leader)].concat()));
    let [file, gate] = ["steps.yaml", "gate"].map(|name| cluster.directory.path().join(name));
    let run = ["run", file.to_str().unwrap()];
    let begin_with = |script: &str| {
        let steps =
            format!("workspace: true\nwhere: {{kind: worker}}\nsteps:\n  a: {script}\n  b: cat file\n");
        fs::write(&file, steps).unwrap();
    };

    for damage in ["rmdir $PWD", "rmdir $PWD; ln -s / $PWD", "chmod 0 ."] {
        begin_with(damage);
        let ran = user.run(&run).await;
        assert!(ran.code == 1 && ran.out.contains("an earlier step has deleted"), "{damage}: {ran:?}");
    }

    begin_with(&format!(
        "echo kept | tee file; sh {} {}",
        cluster.script("stay.sh").display(),
        gate.display()
    ));
    let mut output = user.follow(&run);
    output.until("a | kept").await;
    cluster.node(leader).kill();
    fs::write(gate, "").unwrap();
    output.until("b | kept").await;
    cluster.end().await;
}
