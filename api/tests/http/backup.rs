//! Backups of a running node.

use bytes::Bytes;
use capstan_backup::verify;
use capstan_model::machine::rows::Table;
use http::{Request, Response, StatusCode};

use crate::node::TestNode;

fn index(response: &Response<Bytes>) -> u64 {
    response.headers()["x-capstan-index"].to_str().unwrap().parse().unwrap()
}

#[tokio::test]
async fn a_backup_has_every_write_that_was_answered() {
    let node = TestNode::start().await;
    let get = |path: &str| node.api.call(Request::get(path).body(Bytes::new()).unwrap());
    for path in ["/cluster/v1/backup", "/cluster/v1/backup?stale"] {
        let put = Request::put("/cluster/v1/variables/a").body(Bytes::from_static(b"x")).unwrap();
        let written = index(&node.api.call(put).await);
        let backup = get(path).await;
        assert_eq!(backup.status(), StatusCode::OK, "{path}: {backup:?}");
        let verified = verify(&backup.body()[..]).unwrap();
        assert!(verified.header.index >= written, "{path}: {:?} has no entry {written}", verified.header);
        assert_eq!(verified.header.index, index(&backup), "{path}");
        assert_eq!(verified.summary.rows[&(Table::Variable as u8)], 1, "{path}");
    }
    assert_eq!(get("/cluster/v1/backup?stale=1").await.status(), StatusCode::BAD_REQUEST);
}
