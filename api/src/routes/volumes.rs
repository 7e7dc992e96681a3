//! The calls about volumes.

use capstan_model::auth::{
    Operation::{Administer, ExecInLrps, Read, WriteCluster, WriteLrps},
    projects::ObjectKind,
};
use capstan_types::cluster::{
    VolumeEntry, VolumeList, VolumeLocation, VolumeTransferStart, VolumeTransferStarted,
};

use super::{Content::Empty, ProjectAccess, Route, delete, get, json, post, put};
use crate::{cluster::volumes, context::auth::permission::Permission::Granted};

/// The largest body that names a cell, in bytes.
const LOCATION_BYTES_MAX: usize = 1024;

pub(super) const ROUTES: &[Route] = &[
    get("list_volumes", "/cluster/v1/volumes", Granted(Read), "List volumes, their nodes and their users")
        .counted_as("read_lrp")
        .reads()
        .responses(&[(200, json::<VolumeList>())])
        .scoped(ProjectAccess::Filtered)
        .by(serve!(|api, call| volumes::list(api, call.head).await)),
    get("get_volume", "/cluster/v1/volumes/{volume}", Granted(Read), "Show a volume")
        .counted_as("read_lrp")
        .reads()
        .responses(&[(200, json::<VolumeEntry>())])
        .scoped(ProjectAccess::Path(ObjectKind::Volume))
        .by(serve!(|api, call| volumes::get(api, call.head, call.params[0]).await)),
    put(
        "create_volume",
        "/cluster/v1/volumes/{volume}",
        Granted(WriteLrps),
        "Create a volume on a node, unless it is there already",
    )
    .counted_as("write_lrp")
    .writes()
    .takes(json::<VolumeLocation>(), LOCATION_BYTES_MAX)
    .responses(&[(200, json::<VolumeEntry>())])
    .refuses(&[409])
    .scoped(ProjectAccess::Path(ObjectKind::Volume))
    .by(serve!(|api, call| volumes::create(api, call.head, call.params[0], &call.body).await)),
    post(
        "move_volume",
        "/cluster/v1/volumes/{volume}/move",
        Granted(WriteCluster),
        "Record that the directory of a volume was copied to another node",
    )
    .counted_as("write_lrp")
    .writes()
    .takes(json::<VolumeLocation>(), LOCATION_BYTES_MAX)
    .responses(&[(200, json::<VolumeEntry>())])
    .refuses(&[409])
    .by(serve!(|api, call| volumes::relocate(api, call.head, call.params[0], &call.body).await)),
    post(
        "transfer_volume",
        "/cluster/v1/volumes/{volume}/transfer",
        Granted(ExecInLrps),
        "Export, import or move the data of a volume; also needs lrps:write, or cluster:write for a new node",
    )
    .counted_as("write_lrp")
    .writes()
    .takes(json::<VolumeTransferStart>(), LOCATION_BYTES_MAX)
    .responses(&[(201, json::<VolumeTransferStarted>())])
    .refuses(&[409])
    .scoped(ProjectAccess::Path(ObjectKind::Volume))
    .by(serve!(|api, call| volumes::transfer(api, call.head, call.params[0], &call.body).await)),
    delete(
        "remove_volume",
        "/cluster/v1/volumes/{volume}",
        Granted(Administer),
        "Remove a volume that nothing mounts, and delete its data",
    )
    .counted_as("write_lrp")
    .writes()
    .responses(&[(202, Empty)])
    .refuses(&[409])
    .scoped(ProjectAccess::Path(ObjectKind::Volume))
    .by(serve!(|api, call| volumes::remove(api, call.head, call.params[0]).await)),
];
