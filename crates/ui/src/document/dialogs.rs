//! The dialogs of the script. They stay as they are while the page around them changes (`data-own`).

use maud::{Markup, html};

/// The keys with their effects.
const KEYS: [(&str, &str); 17] = [
    ("/", "find"),
    ("g n", "go to Now"),
    ("g r", "go to Requests"),
    ("g s", "go to Stacks"),
    ("g p", "go to Processes"),
    ("g c", "go to Cluster"),
    ("j k", "next row, row before"),
    ("Enter", "open"),
    ("o", "fold"),
    ("l", "output"),
    ("t", "timeline"),
    ("v", "graph"),
    ("e", "next failure"),
    ("x", "dismiss the focused card"),
    ("u", "up"),
    ("y", "copy the link to this page"),
    ("?", "show these keys"),
];

/// Renders the hidden dialogs that the script opens, and the popover for its short messages. `data-own` keeps page
/// updates from changing them.
pub(super) fn dialogs() -> Markup {
    html! {
        div data-own {
            (question())
            (answer())
            (keys())
            (sign_in())
            p id="said" role="status" popover="manual" {}
        }
    }
}

/// Renders the empty dialog that asks for confirmation and input before an API call. The script fills it in.
fn question() -> Markup {
    html! {
        dialog id="ask" aria-labelledby="ask-text" {
            form method="dialog" {
                p id="ask-text" {}
                div id="ask-fields" {}
                p.failure id="ask-failure" role="alert" {}
                div.actions {
                    button.main id="ask-yes" value="yes" {}
                    button value="no" formnovalidate { "Cancel" }
                }
            }
        }
    }
}

/// The response of a call, such as the value of a variable.
fn answer() -> Markup {
    html! {
        dialog id="answer" aria-labelledby="answer-name" {
            form method="dialog" {
                p id="answer-name" {}
                pre id="answer-text" tabindex="0" {}
                div.actions {
                    button.main value="no" { "Close" }
                    button type="button" id="answer-copy" data-copy { "Copy" }
                }
            }
        }
    }
}

fn keys() -> Markup {
    html! {
        dialog id="keys" aria-labelledby="keys-name" {
            form method="dialog" {
                h2 id="keys-name" { "Keys" }
                table {
                    @for (keys, effect) in KEYS {
                        tr {
                            th scope="row" { @for key in keys.split(' ') { kbd { (key) } " " } }
                            td { (effect) }
                        }
                    }
                }
                div.actions { button.main value="no" { "Close" } }
            }
        }
    }
}

fn sign_in() -> Markup {
    html! {
        dialog id="sign-in" aria-labelledby="sign-in-name" {
            form method="dialog" {
                h2 id="sign-in-name" { "Sign in" }
                div.actions id="issuers" {}
                p {
                    "Paste a token. Or run " code { "capstan ui" } " where you use the command line: "
                    "it opens a browser that is signed in."
                }
                label { "Token" input type="password" id="token" autocomplete="off" required; }
                p.failure id="sign-in-failure" role="alert" {}
                div.actions {
                    button.main value="yes" { "Sign in" }
                    button value="no" formnovalidate { "Cancel" }
                }
            }
        }
    }
}
