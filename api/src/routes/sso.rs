//! The calls about sign-in with OpenID Connect.

use capstan_model::auth::Operation::Administer;
use capstan_types::cluster::{Issuers, SsoFlow, SsoStart, TokenCreated, TokenExchange};

use super::{Route, get, json, post, put};
use crate::{
    cluster::sso::{self, flow, issuers},
    context::auth::permission::Permission::{Granted, Open},
};

const ISSUERS: &str = "/cluster/v1/auth/issuers";
const SSO: &str = "/cluster/v1/auth/sso";
const ISSUERS_BYTES_MAX: usize = 128 * 1024;
const SIGN_IN_BYTES_MAX: usize = 32 * 1024;

pub(super) const ROUTES: &[Route] = &[
    get("get_issuers", ISSUERS, Granted(Administer), "Show the issuers and their grants")
        .counted_as("manage_auth")
        .reads()
        .responses(&[(200, json::<Issuers>())])
        .by(serve!(|api, call| issuers::get(api, call.head).await)),
    put(
        "set_issuers",
        ISSUERS,
        Granted(Administer),
        "Replace all issuers, revoke the tokens of changed ones, and list warnings",
    )
    .counted_as("manage_auth")
    .writes()
    .takes(json::<Issuers>(), ISSUERS_BYTES_MAX)
    .responses(&[(200, json::<Vec<String>>())])
    .refuses(&[409])
    .by(serve!(|api, call| issuers::set(api, call.head, &call.body).await)),
    get("list_sso", SSO, Open, "List the names of the issuers at which a browser can sign in")
        .counted_as("sign_in")
        .responses(&[(200, json::<Vec<String>>())])
        .by(serve!(|api, _| flow::list(api).await)),
    post("start_sso", SSO, Open, "Start the sign-in of a browser at an issuer")
        .counted_as("sign_in")
        .takes(json::<SsoStart>(), SIGN_IN_BYTES_MAX)
        .responses(&[(200, json::<SsoFlow>())])
        .refuses(&[404])
        .by(serve!(|api, call| flow::start(api, &call.body).await)),
    post(
        "exchange_token",
        "/cluster/v1/auth/exchange",
        Open,
        "Exchange an ID token or a callback for a token",
    )
    .counted_as("sign_in")
    .takes(json::<TokenExchange>(), SIGN_IN_BYTES_MAX)
    .responses(&[(201, json::<TokenCreated>())])
    .refuses(&[403, 404, 409, 429, 504, 507])
    .by(serve!(|api, call| sso::exchange(api, &call.body).await)),
];
