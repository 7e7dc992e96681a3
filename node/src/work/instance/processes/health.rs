//! The health checks that the cell itself makes. They use little: no process, and one short connection.

use std::{
    io,
    net::{SocketAddr, UdpSocket},
    ops::RangeInclusive,
    time::Duration,
};

use capstan_model::processes::lrp::checks::PortCall;
use tokio::{io::AsyncReadExt, net::TcpStream, time::timeout};

use crate::work::{http_check::status_of, instance::driver::DriverError};

/// The time for a relay to find out that no process listens inside.
const RESET_MAX: Duration = Duration::from_millis(250);

/// Makes one of Diego's checks within its time limit: an HTTP GET if it has a path, otherwise a TCP connection.
pub(super) async fn call(
    addresses: &[SocketAddr],
    call: &PortCall,
    is_relayed: bool,
) -> Result<(), DriverError> {
    let timeout_error = |_| {
        io::Error::new(io::ErrorKind::TimedOut, format!("no response within {} ms", call.timeout.as_millis()))
    };
    match &call.path {
        Some(path) => {
            let checked = timeout(call.timeout, http(addresses, None, path, 200..=200)).await;
            checked.map_err(|elapsed| DriverError::HttpCheck(path.clone(), timeout_error(elapsed)))?
        }
        None => {
            let checked = timeout(call.timeout + RESET_MAX, tcp(addresses, is_relayed)).await;
            checked.map_err(timeout_error).flatten().map_err(|error| DriverError::TcpCheck(call.port, error))
        }
    }
}

/// Succeeds if a GET of this path responds with a `healthy` status. Tries the addresses in their order.
/// The default `host` is the address.
pub(super) async fn http(
    addresses: &[SocketAddr],
    host: Option<&str>,
    path: &str,
    healthy: RangeInclusive<u16>,
) -> Result<(), DriverError> {
    match get(addresses, host, path).await {
        Ok(status) if healthy.contains(&status) => Ok(()),
        Ok(status) => Err(DriverError::HttpStatus(path.into(), status)),
        Err(error) => Err(DriverError::HttpCheck(path.into(), error)),
    }
}

/// Succeeds if one of the addresses accepts a connection. A relay accepts every connection, and resets it at
/// once if no process listens inside.
pub(super) async fn tcp(addresses: &[SocketAddr], is_relayed: bool) -> io::Result<()> {
    let mut stream = connect(addresses).await?;
    if !is_relayed {
        return Ok(());
    }
    // Only an error is a failure: a process that listens may also say nothing, or close the connection.
    timeout(RESET_MAX, stream.read(&mut [0])).await.unwrap_or(Ok(0)).map(drop)
}

/// Connects to the first address that accepts. The last address is the one that the cell advertises to callers, so
/// it must accept too, unless it belongs to another machine that translates it (NAT).
async fn connect(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(addresses).await?;
    let reached = stream.peer_addr()?;
    // Only an address of this machine can be bound.
    let is_local = |address: &SocketAddr| UdpSocket::bind((address.ip(), 0)).is_ok();
    if let Some(advertised) = addresses.last()
        && *advertised != reached
        && is_local(advertised)
    {
        TcpStream::connect(advertised).await.map_err(|error| {
            // A relay resets the connection if nothing listens behind it.
            if error.kind() == io::ErrorKind::ConnectionReset {
                return error;
            }
            io::Error::other(format!(
                "the instance listens on {reached}, but callers use {advertised}: {error}; listen on all addresses"
            ))
        })?;
    }
    Ok(stream)
}

/// Sends a GET, and returns the status of the response.
async fn get(addresses: &[SocketAddr], host: Option<&str>, path: &str) -> io::Result<u16> {
    let stream = connect(addresses).await?;
    let address = stream.peer_addr()?.to_string();
    status_of(stream, host.unwrap_or(&address), path).await
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use tokio::{io::AsyncWriteExt, net::TcpListener, task::JoinHandle};

    use super::*;

    /// Gives this response to one caller, and returns its request.
    async fn answering(response: &'static str) -> (SocketAddr, JoinHandle<String>) {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let served = tokio::spawn(async move {
            let (mut caller, _) = listener.accept().await.unwrap();
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                assert_ne!(caller.read_buf(&mut request).await.unwrap(), 0, "the caller left early");
            }
            caller.write_all(response.as_bytes()).await.unwrap();
            String::from_utf8(request).unwrap()
        });
        (address, served)
    }

    /// An address at which no process listens.
    async fn deserted() -> SocketAddr {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        listener.local_addr().unwrap()
    }

    #[tokio::test]
    async fn a_page_is_healthy_with_a_status_from_200_to_399() {
        let no_response = "GET /ready: the connection ended before a response";
        let cases = [
            ("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok", Ok(())),
            ("HTTP/1.0 204 No Content\r\n\r\n", Ok(())),
            ("HTTP/1.1 302\r\nLocation: /\r\n\r\n", Ok(())),
            ("HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 399 So So\r\n\r\n", Ok(())),
            ("HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 503 Busy\r\n\r\n", Err("GET /ready: status 503")),
            ("HTTP/1.1 404 Not Found\r\n\r\n", Err("GET /ready: status 404")),
            ("SSH-2.0-OpenSSH_9.6\r\n", Err("GET /ready: the response is not HTTP")),
            ("HTTP/1.1 200", Err(no_response)),
            ("", Err(no_response)),
        ];
        for (response, expected) in cases {
            let (address, served) = answering(response).await;
            let checked =
                http(&[address], None, "/ready", 200..=399).await.map_err(|error| error.to_string());
            assert_eq!(checked, expected.map_err(str::to_owned), "{response:?}");
            let request = served.await.unwrap();
            assert!(request.starts_with("GET /ready HTTP/1.1\r\n"), "{request}");
            assert!(request.contains(&format!("\r\nHost: {address}\r\n")), "{request}");
        }
    }

    #[tokio::test]
    async fn a_check_of_diego_takes_only_the_status_200_within_its_time() {
        let check = |path: Option<&str>, timeout| PortCall {
            port: 80,
            path: path.map(str::to_owned),
            timeout,
            interval: Duration::ZERO,
        };
        for (response, is_healthy) in
            [("HTTP/1.1 200 OK\r\n\r\n", true), ("HTTP/1.1 204 None\r\n\r\n", false)]
        {
            let (address, _served) = answering(response).await;
            let checked = call(&[address], &check(Some("/"), Duration::from_secs(60)), false).await;
            assert_eq!(checked.is_ok(), is_healthy, "{response:?}");
        }
        let silent = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let late =
            call(&[silent.local_addr().unwrap()], &check(Some("/"), Duration::from_millis(5)), false).await;
        assert_eq!(late.unwrap_err().to_string(), "GET /: no response within 5 ms");
    }

    #[tokio::test]
    async fn the_first_address_with_a_listener_counts() {
        let (address, served) = answering("HTTP/1.1 200 OK\r\n\r\n").await;
        http(&[deserted().await, address], Some("shop.test"), "/", 200..=399).await.unwrap();
        assert!(served.await.unwrap().contains("\r\nHost: shop.test\r\n"));
        let refused = http(&[deserted().await], None, "/", 200..=399).await.unwrap_err().to_string();
        assert!(refused.starts_with("GET /: Connection refused"), "{refused}");
    }

    #[tokio::test]
    async fn an_instance_must_listen_on_the_address_that_callers_use() {
        let listed = Ipv4Addr::new(127, 0, 0, 2);
        for (bound, is_healthy) in
            [(Ipv4Addr::LOCALHOST, false), (listed, true), (Ipv4Addr::UNSPECIFIED, true)]
        {
            let listener = TcpListener::bind((bound, 0)).await.unwrap();
            let port = listener.local_addr().unwrap().port();
            let addresses = [Ipv4Addr::LOCALHOST, listed].map(|ip| SocketAddr::from((ip, port)));
            assert_eq!(tcp(&addresses, false).await.is_ok(), is_healthy, "{bound}");
            if !is_healthy {
                let reason = http(&addresses, None, "/", 200..=399).await.unwrap_err().to_string();
                assert!(reason.contains(&format!("but callers use 127.0.0.2:{port}")), "{reason}");
            }
        }
    }

    #[tokio::test]
    async fn a_port_is_healthy_if_it_accepts_connections() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        tcp(&[address], false).await.unwrap();
        tcp(&[address], true).await.unwrap();
        let refused = tcp(&[deserted().await], false).await.unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
    }

    #[tokio::test]
    async fn a_connection_that_a_relay_resets_was_not_accepted() {
        let relay = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let address = relay.local_addr().unwrap();
        let resetting = tokio::spawn(async move {
            let (caller, _) = relay.accept().await.unwrap();
            caller.set_zero_linger().unwrap();
        });
        let reset = tcp(&[address], true).await.unwrap_err();
        assert_eq!(reset.kind(), io::ErrorKind::ConnectionReset);
        resetting.await.unwrap();
    }
}
