//! `capstan proxy`: plain HTTP on this machine, for programs that cannot use TLS.
//!
//! It forwards bytes and reads none, so programs send the token of the cluster themselves.

use std::{io, net::SocketAddr, time::Duration};

use capstan_client::{CallError, Client};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, copy, copy_bidirectional, sink},
    net::{TcpListener, TcpStream},
    task::JoinSet,
    time::{sleep, timeout},
};

use crate::{
    console::Console,
    failure::{Exit, Failure},
    options::CallOptions,
};

/// The pause after the proxy failed to accept a connection, for instance for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The longest wait for a program that still sends its HTTP request after the proxy has refused it.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, clap::Args)]
pub struct Proxy {
    /// Address for the programs of this machine
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:8641")]
    listen: SocketAddr,
}

/// Listens on the address of `--listen`, and forwards each connection to a node.
pub(crate) async fn run(proxy: &Proxy, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let client = options.client()?;
    let listen = proxy.listen;
    let nodes = client.addresses();
    if let Some(own_address) = nodes.iter().find(|node| leads_to(node, listen)) {
        return Err(Failure::new(
            Exit::Usage,
            format!("the proxy would call itself at {own_address}"),
            "name the nodes with --addr or in CAPSTAN_ADDR, or choose another address with --listen",
        ));
    }
    let listener = TcpListener::bind(listen).await.map_err(|error| {
        let message = format!("cannot listen on {listen}: {error}");
        Failure::new(Exit::Usage, message, "choose another address with --listen")
    })?;
    console.note(&format!("forwarding http://{} to {}", listener.local_addr()?, nodes.join(", ")))?;
    Ok(serve(&listener, &client, |problem| console.note(problem)).await?)
}

/// Whether the URL `node` points at the local address `listener`.
fn leads_to(node: &str, listener: SocketAddr) -> bool {
    let address = node.split_once("://").map_or(node, |(_, address)| address);
    let Ok(node) = address.replace("localhost:", "127.0.0.1:").parse::<SocketAddr>() else { return false };
    let is_covered_by_wildcard = listener.ip().is_unspecified() && node.ip().is_loopback();
    let is_same_host = node.ip() == listener.ip() || is_covered_by_wildcard;
    is_same_host && node.port() == listener.port()
}

/// Forwards each accepted connection in its own task, and reports errors through `note`. Returns only if `note` fails.
pub(crate) async fn serve(
    listener: &TcpListener,
    client: &Client,
    mut note: impl FnMut(&str) -> io::Result<()>,
) -> io::Result<()> {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((program, _)) => drop(connections.spawn(forward(program, client.clone()))),
                Err(error) => {
                    note(&format!("cannot accept a connection: {error}"))?;
                    sleep(ACCEPT_PAUSE).await;
                }
            },
            Some(ended) = connections.join_next() => {
                if let Ok(Err(error)) = ended {
                    note(&error.to_string())?;
                }
            }
        }
    }
}

/// Connects to a node, and copies bytes in both directions between the node and `program`, the connection of a local
/// program that uses the proxy.
///
/// # Errors
/// No node can be reached. The program gets a 503 then.
async fn forward(mut program: TcpStream, client: Client) -> Result<(), CallError> {
    match client.connect().await {
        Ok(mut node) => {
            // Errors need no report here, because each end sees how the other one ended.
            let _ = program.set_nodelay(true);
            let _ = copy_bidirectional(&mut program, &mut node).await;
            Ok(())
        }
        Err(error) => {
            // The program may have left.
            let _ = timeout(DRAIN_TIMEOUT, refuse(program, &error)).await;
            Err(error)
        }
    }
}

/// Responds to the first HTTP request with 503. Reads the rest of it, because closing with unread bytes resets the
/// connection.
async fn refuse(mut program: TcpStream, error: &CallError) -> io::Result<()> {
    // Waits until the request begins.
    program.read_u8().await?;
    let text = format!("{error}\n");
    let head = format!(
        "HTTP/1.1 503 Service Unavailable\r\nRetry-After: 1\r\nConnection: close\r\n\
         Content-Type: text/plain; charset=utf-8\r\nContent-Length: {}\r\n\r\n",
        text.len()
    );
    program.write_all((head + &text).as_bytes()).await?;
    program.shutdown().await?;
    copy(&mut program, &mut sink()).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Reply, node, ok, run};

    /// The response to a call through a proxy to `nodes`, and the problems that the proxy reports.
    async fn call_through(nodes: &[&str]) -> (String, Vec<String>) {
        let client = Client::new(nodes.iter().map(|node| (*node).to_owned()).collect()).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut problems = Vec::new();
        let mut response = String::new();
        let call = async {
            let mut program = TcpStream::connect(address).await.unwrap();
            program.write_all(b"GET /health HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
            program.read_to_string(&mut response).await.unwrap();
        };
        let note = |problem: &str| {
            problems.push(problem.to_owned());
            Ok(())
        };
        tokio::select! {
            () = call => {}
            ended = serve(&listener, &client, note) => panic!("the proxy has ended: {ended:?}"),
        }
        (response, problems)
    }

    #[tokio::test]
    async fn a_call_reaches_a_node_and_its_answer_the_program() {
        let (response, problems) = call_through(&[&node(vec![ok("GET /health", "fine")]).await]).await;
        assert!(
            response.starts_with("HTTP/1.1 200 OK\r\n") && response.ends_with("\r\n\r\nfine"),
            "{response}"
        );
        assert!(problems.is_empty(), "{problems:?}");
    }

    #[tokio::test]
    async fn a_node_that_is_not_ready_gets_calls_only_if_no_other_is() {
        let node = async |status, name: &str| {
            node(vec![Reply { status, ..ok("GET /ready", "") }, ok("GET /health", name)]).await
        };
        let drained = node("503 Unavailable", "drained").await;
        let ready = node("200 OK", "ready").await;
        assert!(call_through(&[&drained, &ready]).await.0.ends_with("ready"));
        assert!(call_through(&[&drained, &drained]).await.0.ends_with("drained"));
    }

    #[tokio::test]
    async fn without_a_node_the_program_gets_503() {
        let unused = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
        let (response, _) = call_through(&[&unused.to_string()]).await;
        assert!(
            response.starts_with("HTTP/1.1 503 ") && response.contains("Retry-After: 1\r\n"),
            "{response}"
        );
        assert!(response.contains("no node could be reached: "), "{response}");
    }

    #[tokio::test]
    async fn a_proxy_to_itself_is_refused() {
        let ran = run("127.0.0.1:8641", &["proxy"]).await;
        assert_eq!(ran.exit, Exit::Usage);
        assert!(
            ran.err.starts_with("error: the proxy would call itself at http://127.0.0.1:8641"),
            "{}",
            ran.err
        );
    }

    #[test]
    fn a_proxy_knows_its_own_address() {
        let cases = [
            ("http://127.0.0.1:1", "127.0.0.1:1", true),
            ("http://localhost:1", "127.0.0.1:1", true),
            ("https://[::1]:1", "[::]:1", true),
            ("http://127.0.0.1:2", "127.0.0.1:1", false),
            ("https://10.0.0.11:1", "127.0.0.1:1", false),
            ("https://db7.example:1", "0.0.0.0:1", false),
        ];
        for (node, listener, own) in cases {
            assert_eq!(leads_to(node, listener.parse().unwrap()), own, "{node} {listener}");
        }
    }
}
