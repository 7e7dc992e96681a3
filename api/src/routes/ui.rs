//! The web UI, for people with a browser.

use super::{ProjectAccess, Route, get};
use crate::{
    context::auth::permission::Permission::{Known, Open},
    ui,
};

pub(super) const ROUTES: &[Route] = &[
    // Open, because a browser would respond to a refusal here with a prompt for a password.
    get("open_ui", "/", Open, "Redirect browsers to the web UI")
        .local()
        .by(serve!(|_, call| ui::enter(call.head))),
    get("enter_ui", "/ui", Open, "Redirect all callers to the web UI")
        .local()
        .by(serve!(|_, _| Ok(ui::home()))),
    get("get_asset", "/ui/assets/{asset}", Open, "Read a script or a style of the pages")
        .local()
        .by(serve!(|_, call| ui::asset(call.head.path))),
    // Without a token, these three respond with the form to sign in. Some pages need the role `read`.
    page("show_home", "/ui/", "Show what needs attention"),
    page("show_page", "/ui/{page}", "Show a page"),
    page("show_object", "/ui/{page}/{object}", "Show the page of one object"),
    get("follow_page", "/ui/live", Known, "Stream the changes of an open page")
        .scoped(ProjectAccess::Filtered)
        .by(serve!(ui, |pages, call| ui::follow(pages, call.head).await)),
];

const fn page(id: &'static str, path: &'static str, description: &'static str) -> Route {
    get(id, path, Known, description)
        .counted_as("show_page")
        .scoped(ProjectAccess::Filtered)
        .by(serve!(ui, |pages, call| ui::show(pages, call.head).await))
}
