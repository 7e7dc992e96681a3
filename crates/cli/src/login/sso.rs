//! `capstan login --sso NAME`: signs in with a browser, which returns to a port on loopback (RFC 8252).

use std::{io, net::Ipv4Addr, time::Duration};

use capstan_client::Client;
use capstan_model::auth::issuers::is_secure_url;
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
    time::timeout,
};

use crate::{
    console::Console,
    failure::{Exit, Failure},
    ui::browser,
};

const SIGN_IN_WAIT_MAX: Duration = Duration::from_secs(5 * 60);
const HEAD_BYTES_MAX: u64 = 64 * 1024;

/// Opens the issuer's sign-in page in a browser, waits for its redirect to `port` on loopback, and returns the new
/// token.
pub(super) async fn sign_in(
    client: &Client,
    issuer: &str,
    port: u16,
    console: &mut Console,
) -> Result<String, Failure> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await.map_err(|error| {
        let next = "end the other capstan login, or choose a port that the provider allows with --sso-port";
        Failure::new(Exit::Refused, format!("cannot listen on 127.0.0.1:{port}: {error}"), next)
    })?;
    let port = listener.local_addr()?.port();
    let redirect_uri = format!("http://127.0.0.1:{port}/callback");
    let flow = client.start_sso(issuer, &redirect_uri).await?;

    // With another URL scheme, `xdg-open` could start a program that is not a browser.
    if !is_secure_url(&flow.url) {
        return Err(Failure::new(Exit::Refused, "the provider's page has no HTTPS", "capstan auth show"));
    }
    console.note(&format!("sign in at {}", flow.url))?;
    if let Err(reason) = browser::open(&flow.url).await {
        let tunnel = format!("ssh -L {port}:127.0.0.1:{port}");
        console.note(&format!("no browser was opened: {reason}; one on another machine needs {tunnel}"))?;
    }

    let received =
        timeout(SIGN_IN_WAIT_MAX, accept_callback(&listener, &flow.state)).await.map_err(|_| {
            let next = format!("check that the provider allows the redirect URI {redirect_uri}");
            Failure::new(Exit::Refused, "the browser did not return in time", next)
        })?;
    let (mut stream, query) = received?;
    let created = client.finish_sso(&flow, &query).await;
    match &created {
        Ok(_) => {
            respond(&mut stream, "200 OK", "You are signed in to Capstan. You can close this tab.").await;
        }
        Err(_) => {
            respond(&mut stream, "403 Forbidden", "The sign-in has failed. Your terminal shows why.").await;
        }
    }
    Ok(created?.token)
}

/// Waits for the browser's callback with this `state` parameter, and returns its connection and query string.
/// Connections are read concurrently, because browsers also open some that stay idle.
async fn accept_callback(listener: &TcpListener, state: &str) -> io::Result<(TcpStream, String)> {
    let mut open = FuturesUnordered::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => {
                let (stream, _peer) = accepted?;
                open.push(read_query(stream, state));
            }
            Some(read) = open.next() => if let Some((stream, query)) = read {
                return Ok((stream, query));
            },
        }
    }
}

/// Reads an HTTP request, and returns its connection and query if it is the callback with this state. Responds to
/// other requests with 404.
async fn read_query(mut stream: TcpStream, state: &str) -> Option<(TcpStream, String)> {
    let mut lines = BufReader::new((&mut stream).take(HEAD_BYTES_MAX)).lines();
    let request_line = lines.next_line().await.ok().flatten()?;
    // Read all headers, because closing a connection with unread bytes would reset it.
    while !lines.next_line().await.ok().flatten()?.is_empty() {}
    let query = request_line
        .strip_prefix("GET /callback?")
        .and_then(|rest| rest.split(' ').next())
        .unwrap_or_default();
    if query.split('&').any(|pair| pair.strip_prefix("state=") == Some(state)) {
        return Some((stream, query.to_owned()));
    }
    respond(&mut stream, "404 Not Found", "capstan login waits for another sign-in.").await;
    None
}

async fn respond(stream: &mut TcpStream, status: &str, text: &str) {
    let head = format!("HTTP/1.1 {status}\r\nContent-Type: text/plain\r\nContent-Length: {}", text.len());
    // The user may have closed the tab.
    let _ = stream.write_all(format!("{head}\r\nConnection: close\r\n\r\n{text}").as_bytes()).await;
}
