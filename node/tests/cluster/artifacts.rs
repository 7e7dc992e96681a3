//! `artifacts` and `inputs` on real processes, and their downloads.

use std::{fs, path::PathBuf};

use crate::harness::{
    Cluster, Plan, between,
    cli::{Ran, User},
    program, until,
    wire::Wire,
    without_settings,
};

struct World {
    cluster: Cluster,
    user: User,
    /// Steps have it as `$DIR`.
    dir: PathBuf,
}

impl World {
    async fn start() -> Self {
        let cluster = Cluster::start_newest(Plan::default()).await;
        let user = User::of(&cluster.addresses(&[1, 2, 3]));
        let dir = cluster.directory.path().to_owned();
        Self { cluster, user, dir }
    }

    /// Also returns the id of the request.
    async fn run(&self, steps: &str) -> (Ran, String) {
        let file = self.dir.join("steps.yaml");
        fs::write(&file, format!("env: {{DIR: {}}}\n{steps}", self.dir.display())).unwrap();
        (self.user.run(&["run", file.to_str().unwrap()]).await, self.newest().await)
    }

    async fn newest(&self) -> String {
        self.user.json(&["request", "ls"]).await[0]["id"].as_str().unwrap().to_owned()
    }

    async fn download(&self, id: &str) -> Ran {
        self.user.run(&["request", "download", id, "--dir", self.dir.join(id).to_str().unwrap()]).await
    }

    fn downloaded(&self, id: &str, path: &str) -> String {
        fs::read_to_string(self.dir.join(id).join(path)).unwrap()
    }
}

const BUILD: &str = r#"
steps:
  all:
    where: {kind: worker}
    steps:
      build:
        each: [a, "*"]
        run: mkdir dist; echo "$item" >"dist/$item"; touch dist/other; echo >>$DIR/builds
        artifacts: dist/${{ item }}
  test:
    where: {kind: server}
    inputs: [all]
    dir: dist
    run: test ! -e other; cat a '*' >../report; test -e $DIR/fixed
    artifacts: [report]
finally:
  publish: {inputs: test, run: cp report $DIR/published}
"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_reach_later_steps_people_and_a_retry() {
    let mut world = World::start().await;
    let token = world.cluster.invite_workers(1).await;
    let worker = world.cluster.place_worker("");
    world.cluster.join_worker(worker, &token).await;
    let (ran, id) = world.run(BUILD).await;
    let published = fs::read_to_string(world.dir.join("published")).ok();
    assert_eq!((ran.code, published.as_deref()), (1, Some("a\n*\n")), "{ran:?}");
    assert_eq!(world.download(&id).await.code, 0);
    assert_eq!(world.downloaded(&id, "test/report"), "a\n*\n");
    assert!(world.download(&id).await.err.contains("already exists"));

    let mut wire = Wire::to(world.cluster.node(1).http);
    let path = format!("/cluster/v1/requests/{id}/artifacts/test");
    let response = wire.call("GET", &path, &[], b"").await.unwrap();
    assert_eq!(response.header("content-disposition"), Some("attachment; filename=\"test.tar.gz\""));
    assert_eq!(response.header("x-content-type-options"), Some("nosniff"));

    fs::write(world.dir.join("fixed"), "").unwrap();
    world.user.done(&["request", "retry", &id, "--wait"]).await;
    assert_eq!(fs::read(world.dir.join("builds")).unwrap().len(), 2);
    let retry = world.newest().await;
    assert!(world.user.done(&["request", "show", &retry]).await.contains(&format!("kept from request {id}")));
    assert_eq!(world.download(&retry).await.code, 0);
    assert_eq!(world.downloaded(&retry, "build-2/dist/*"), "*\n");
    world.cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bad_files_fail_their_step_with_the_cause() {
    let world = World::start().await;
    world.user.done(&["settings", "set", "blob_quota_mb", "1"]).await;
    for (steps, cause) in [
        ("a: {run: touch x, artifacts: [x, y]}", "no file matches 'y'"),
        ("a: {run: exit 3, artifacts: x}", "exit status 3"),
        ("a: {run: ln -s $DIR x, artifacts: x}", "leaves the directory"),
        ("a: {run: ln -s $DIR x, artifacts: x/steps.yaml}", "leads through a link"),
        ("a: {run: mkdir y && ln -s y x, artifacts: x/}", "leads through a link"),
        ("a: {run: mkfifo x, artifacts: .}", "x: it is not a file"),
        ("a: echo ../x, b: {run: touch x, artifacts: '${{ steps.a.stdout }}'}", "leaves the directory"),
        ("a: {each: [1, 2], run: echo $item >x, artifacts: x}, b: {inputs: a, run: ls}", "x: two items"),
        ("a: {run: head -c 2M /dev/urandom >x, artifacts: x}", "blob_quota_mb"),
    ] {
        let (ran, id) = world.run(&format!("steps: {{{steps}}}")).await;
        let shown = world.user.done(&["request", "show", &id]).await;
        assert!(ran.code == 1 && shown.contains(cause), "{steps}: {ran:?}\n{shown}");
    }
    world.cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_expired_artifact_fails_its_download_and_a_retry() {
    let world = World::start().await;
    world.user.done(&["settings", "set", "artifact_days", "0"]).await;
    let (_, id) = world.run("steps: {a: {run: touch x, artifacts: x}, b: {inputs: a, run: exit 1}}").await;
    until("the artifact expires", async || {
        world.user.done(&["request", "show", &id]).await.contains("no longer stored").then_some(())
    })
    .await;
    let error = world.download(&id).await.err;
    assert!(error.contains("it has expired") && error.contains("next: start a new request"), "{error}");
    assert_eq!(world.user.run(&["request", "retry", &id, "--wait"]).await.code, 1);
    let shown = world.user.done(&["request", "show", &world.newest().await]).await;
    assert!(shown.contains("cannot get the artifacts of step a: it has expired"), "{shown}");
    world.cluster.end().await;
}

#[test]
fn a_temporary_node_leaves_its_artifacts_to_the_caller() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("a.yaml"), "steps: {a: {run: echo kept >x; exit 1, artifacts: x}}").unwrap();
    let ran =
        without_settings(&program()).args(["run", "--local", "a.yaml"]).current_dir(&dir).output().unwrap();
    let printed = String::from_utf8(ran.stderr).unwrap();
    assert_eq!(ran.status.code(), Some(1), "{printed}");
    assert_eq!(fs::read(dir.path().join(between(&printed, "saved ", " ")).join("x")).unwrap(), b"kept\n");
}
