//! `capstan ui`: opens the web UI in a browser, signed in.
//!
//! Browsers do not trust certificates of the cluster's own authority. They reach such nodes through this
//! command, which forwards their HTTP requests as `capstan proxy` does.

pub(crate) mod browser;
mod qr;
#[cfg(test)]
mod tests;

use capstan_client::{Client, cluster::SessionCode, is_on_this_machine};
use serde_json::json;
use tokio::net::TcpListener;

use crate::{
    console::Console,
    failure::{Exit, Failure},
    options::{CallOptions, Output},
    proxy,
};

#[derive(Debug, clap::Args)]
pub struct Ui {
    /// Page to open, such as requests or requests/ID [default: what needs attention]
    page: Option<String>,
    /// Print the address, and open no browser
    #[arg(long)]
    no_open: bool,
}

/// The way of a browser to the cluster.
enum BrowserRoute {
    /// To a node on this machine.
    Local(String),
    /// To a node with a certificate that other devices trust too.
    Trusted(String),
    /// Through this command.
    Forwarded(TcpListener),
}

/// Prints an address that signs a browser in, and opens it. If the browser cannot use a node directly, forwards its
/// connections until ctrl-C.
pub(crate) async fn run(ui: &Ui, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let page = page(ui.page.as_deref().unwrap_or_default())?;
    let client = options.client()?;
    let requires_token = client.auth().await?.required;
    let route = BrowserRoute::find(options, &client).await?;
    let address = format!("{}/ui/{page}", route.address()?);

    let code = code(&client, requires_token).await?;
    let sign_in_url = with_code(&address, code.as_ref());
    match options.output {
        Output::Json => {
            let expires_at = code.as_ref().map(|code| code.expires_at);
            console.json(&json!({ "address": sign_in_url, "expires_at": expires_at }))?;
        }
        Output::Table => {
            if matches!(route, BrowserRoute::Trusted(_)) && console.terminal.out_colour {
                // Each code signs in one browser, so the phone gets its own.
                let code = self::code(&client, requires_token).await?;
                console.line(qr::drawn(&with_code(&address, code.as_ref()))?)?;
            }
            console.line(&sign_in_url)?;
        }
    }
    if code.is_some() {
        console.note("the address signs in once, within a minute")?;
    }
    if !ui.no_open
        && let Err(reason) = browser::open(&sign_in_url).await
    {
        console.note(&format!("no browser was opened: {reason}"))?;
    }
    let BrowserRoute::Forwarded(listener) = route else { return Ok(()) };
    console.note(&format!("forwarding to {} until ctrl-C", client.addresses().join(", ")))?;
    Ok(proxy::serve(&listener, &client, |problem| console.note(problem)).await?)
}

impl BrowserRoute {
    /// Finds a node that a browser can use directly, or else opens a local port for forwarding.
    ///
    /// # Errors
    /// The options are wrong, or this machine has no free port.
    async fn find(options: &CallOptions, client: &Client) -> Result<Self, Failure> {
        for address in client.addresses() {
            let is_plain = address.starts_with("http://");
            let node = options.client_like_a_browser(&address)?;
            if is_plain && is_on_this_machine(&address) && node.health().await.is_ok() {
                return Ok(Self::Local(address));
            }
            // A node that presents a configured certificate, and responds to this client, is trusted by browsers too.
            let status = if is_plain { None } else { node.cluster_status().await.ok() };
            let configured_certificate = status.and_then(|status| status.diagnosis?.certificate);
            if configured_certificate.is_some() {
                return Ok(Self::Trusted(address));
            }
        }
        Ok(Self::Forwarded(TcpListener::bind("127.0.0.1:0").await?))
    }

    fn address(&self) -> Result<String, Failure> {
        Ok(match self {
            Self::Local(address) | Self::Trusted(address) => address.clone(),
            Self::Forwarded(listener) => format!("http://{}", listener.local_addr()?),
        })
    }
}

/// The address of a page below `/ui/`. Also accepts the path that a browser shows, with `/ui/`.
fn page(given: &str) -> Result<&str, Failure> {
    let page = given.strip_prefix("/ui/").unwrap_or(given).trim_start_matches('/');
    if page.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'#') {
        return Ok(page);
    }
    let message = format!("\"{given}\" is not the address of a page");
    Err(Failure::new(Exit::Usage, message, "name a page as its address does after /ui/, such as requests"))
}

/// A code that signs one browser in; `None` if the cluster requires no tokens.
async fn code(client: &Client, requires_token: bool) -> Result<Option<SessionCode>, Failure> {
    if requires_token { Ok(Some(client.session_code().await?)) } else { Ok(None) }
}

/// Appends the code as the fragment of the address. Browsers do not send that to a server, so no log has the code.
fn with_code(address: &str, code: Option<&SessionCode>) -> String {
    code.map_or_else(|| address.to_owned(), |code| format!("{address}#code={}", code.code))
}
