//! The calls about the images in the cluster's own store.

use capstan_model::auth::{
    Operation::{Read, WriteLrps},
    projects::ObjectKind,
};
use capstan_types::cluster::{BlobUpload, ImageEntry, ImageList, ImagePush};

use super::{
    BodyFormat, Content, ProjectAccess, Route, delete, get, json, parameters::CHUNK_OFFSET, post, put,
};
use crate::{
    cluster::images, context::auth::permission::Permission::Granted, http::limits::REQUEST_BYTES_MAX,
};

pub(super) const ROUTES: &[Route] = &[
    get("list_images", "/cluster/v1/images", Granted(Read), "List the stored images and their users")
        .counted_as("read_lrp")
        .reads()
        .responses(&[(200, json::<ImageList>())])
        .scoped(ProjectAccess::Filtered)
        .by(serve!(|api, call| images::list(api, call.head).await)),
    post(
        "push_image",
        "/cluster/v1/images",
        Granted(WriteLrps),
        "Begin or resume the push of an image, and list the blobs to upload",
    )
    .writes()
    .takes(json::<ImagePush>(), REQUEST_BYTES_MAX)
    .responses(&[(200, json::<ImageEntry>())])
    .refuses(&[409])
    .scoped(ProjectAccess::Checked)
    .by(serve!(|api, call| images::declare(api, call.head, &call.body).await)),
    put(
        "upload_image_blob",
        "/cluster/v1/images/{image}/blobs/{digest}",
        Granted(WriteLrps),
        "Upload the chunk of a blob that the last response asked for; at first, an empty one",
    )
    .counted_as("push_image")
    .with(&[CHUNK_OFFSET])
    .may_take(Content::Bytes, REQUEST_BYTES_MAX)
    .parsed_as(BodyFormat::Raw)
    .responses(&[(200, json::<BlobUpload>())])
    .refuses(&[409, 503, 507])
    .scoped(ProjectAccess::Path(ObjectKind::Image))
    .by(serve!(|api, call| images::upload(api, call.head, call.params, call.body).await)),
    delete(
        "remove_image",
        "/cluster/v1/images/{image}",
        Granted(WriteLrps),
        "Remove an image that nothing uses",
    )
    .counted_as("write_lrp")
    .writes()
    .responses(&[(204, Content::Empty)])
    .refuses(&[409])
    .scoped(ProjectAccess::Path(ObjectKind::Image))
    .by(serve!(|api, call| images::remove(api, call.head, call.params[0]).await)),
];
