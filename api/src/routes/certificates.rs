//! The calls about the configuration and the certificates of the ingress.

use capstan_model::auth::{
    Operation::{Administer, Read, WriteLrps},
    projects::ObjectKind,
};
use capstan_types::cluster::{HostCertificate, IngressConfig};

use super::{
    Content::{Empty, Text},
    ProjectAccess, Route, delete, get, json, post, put,
};
use crate::{
    cluster::certificates,
    context::auth::permission::Permission::{Granted, Open},
};

const CONFIG: &str = "/cluster/v1/ingress/config";
const INGRESS_CONFIG_BYTES_MAX: usize = 64 * 1024;

pub(super) const ROUTES: &[Route] = &[
    get("get_ingress_config", CONFIG, Granted(Read), "Show the configuration of the ingress, or null")
        .counted_as("read_lrp")
        .reads()
        .responses(&[(200, json::<Option<IngressConfig>>())])
        .scoped(ProjectAccess::Shared)
        .by(serve!(|api, call| certificates::config(api, call.head).await)),
    put(
        "set_ingress_config",
        CONFIG,
        Granted(Administer),
        "Enable the ingress, or replace its configuration",
    )
    .counted_as("write_lrp")
    .writes()
    .takes(json::<IngressConfig>(), INGRESS_CONFIG_BYTES_MAX)
    .responses(&[(204, Empty)])
    .refuses(&[409])
    .by(serve!(|api, call| certificates::enable(api, call.head, &call.body).await)),
    delete("delete_ingress_config", CONFIG, Granted(Administer), "Disable the ingress")
        .counted_as("write_lrp")
        .writes()
        .responses(&[(204, Empty)])
        .refuses(&[409])
        .by(serve!(|api, call| certificates::disable(api, call.head).await)),
    get(
        "list_certificates",
        "/cluster/v1/ingress/certificates",
        Granted(Read),
        "List the expiry and the last error of each host's certificate",
    )
    .counted_as("read_lrp")
    .reads()
    .responses(&[(200, json::<Vec<HostCertificate>>())])
    .scoped(ProjectAccess::Filtered)
    .by(serve!(|api, call| certificates::list(api, call.head).await)),
    post(
        "retry_certificate",
        "/cluster/v1/ingress/certificates/{host}/retry",
        Granted(WriteLrps),
        "Repeat the failed order of a certificate now",
    )
    .counted_as("write_lrp")
    .writes()
    .responses(&[(204, Empty)])
    .scoped(ProjectAccess::Path(ObjectKind::HostName))
    .by(serve!(|api, call| certificates::retry(api, call.head, call.params[0]).await)),
    get("get_ingress_ca", "/cluster/v1/ingress/ca", Granted(Read), "Show the CA of internal hosts, in PEM")
        .counted_as("read_lrp")
        .reads()
        .responses(&[(200, json::<String>())])
        .refuses(&[404])
        .scoped(ProjectAccess::Shared)
        .by(serve!(|api, call| certificates::ca(api, call.head).await)),
    get("acme_challenge", "/.well-known/acme-challenge/{challenge}", Open, "Respond to a challenge of ACME")
        .local()
        .responses(&[(200, Text)])
        .by(serve!(|api, call| certificates::challenge(api, call.params[0]))),
];
