//! The shapes of the states, which [`icon`](crate::parts::icon) refers to. They differ without colour, and at
//! 16 pixels.

use maud::{Markup, html};

/// Defines the status icons as SVG symbols. The class `cut` draws a line in the colour of the page, and `ring` draws
/// one in the colour of the state.
pub(super) fn sprite() -> Markup {
    html! {
        svg width="0" height="0" aria-hidden="true" {
            // A disc with a tick.
            symbol id="i-good" viewBox="0 0 16 16" {
                circle cx="8" cy="8" r="7" {}
                path.cut d="M4.8 8.3 7 10.5l4.3-4.8" {}
            }
            // An octagon with a cross.
            symbol id="i-bad" viewBox="0 0 16 16" {
                path d="M5 .8h6L15.2 5v6L11 15.2H5L.8 11V5z" {}
                path.cut d="m5.4 5.4 5.2 5.2m0-5.2-5.2 5.2" {}
            }
            // A diamond with an exclamation mark.
            symbol id="i-asks" viewBox="0 0 16 16" {
                path d="M8 .2 15.8 8 8 15.8.2 8z" {}
                path.cut d="M8 4.6v4M8 11.4v.1" {}
            }
            // An arrow that turns back.
            symbol id="i-again" viewBox="0 0 16 16" {
                path.ring d="M13.6 10a6 6 0 1 1-1.4-6.2" {}
                path d="M14.6 1v5.4H9.2z" {}
            }
            // A triangle that points ahead, in a ring.
            symbol id="i-runs" viewBox="0 0 16 16" {
                circle.ring cx="8" cy="8" r="6.2" {}
                path d="M6.4 4.8v6.4L11.6 8z" {}
            }
            // A square.
            symbol id="i-stopped" viewBox="0 0 16 16" {
                rect x="2" y="2" width="12" height="12" rx="2" {}
            }
            // An empty ring.
            symbol id="i-idle" viewBox="0 0 16 16" {
                circle.ring cx="8" cy="8" r="4.8" {}
            }
        }
    }
}
