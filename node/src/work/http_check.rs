//! The HTTP request of a health check, for instances and for the services of steps.

use std::{io, time::Duration};

use tokio::{
    io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
    time::timeout,
};

/// The most bytes that a check reads of a response.
const RESPONSE_BYTES_MAX: u64 = 64 * 1024;
/// The time for the rest of a response after its status.
const REST_MAX: Duration = Duration::from_millis(100);

pub(super) fn request(host: &str, path: &str) -> String {
    let agent = concat!("capstan/", env!("CARGO_PKG_VERSION"));
    format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nUser-Agent: {agent}\r\nConnection: close\r\n\r\n")
}

/// Sends a GET over an open connection.
pub(super) async fn status_of(mut stream: TcpStream, host: &str, path: &str) -> io::Result<u16> {
    stream.write_all(request(host, path).as_bytes()).await?;
    let mut response = BufReader::new(stream.take(RESPONSE_BYTES_MAX));
    let status = final_status(&mut response).await?;
    // Some servers log an error if a caller leaves before the end.
    let _ = timeout(REST_MAX, tokio::io::copy(&mut response, &mut tokio::io::sink())).await;
    Ok(status)
}

/// Reads up to the status of the final response. Interim responses with a status below 200 may come before it.
async fn final_status(response: &mut (impl AsyncBufRead + Unpin)) -> io::Result<u16> {
    loop {
        let line = read_line(response).await?;
        let status = status_in(&line).ok_or_else(|| io::Error::other("the response is not HTTP"))?;
        if status >= 200 {
            return Ok(status);
        }
        // Skips the headers of the interim response.
        while !read_line(response).await?.is_empty() {}
    }
}

/// Reads a line, and returns it without its end.
async fn read_line(response: &mut (impl AsyncBufRead + Unpin)) -> io::Result<String> {
    let mut line = Vec::new();
    response.read_until(b'\n', &mut line).await?;
    if !line.ends_with(b"\n") {
        return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the connection ended before a response"));
    }
    Ok(String::from_utf8_lossy(&line).trim_end().to_owned())
}

/// The status in a line such as `HTTP/1.1 200 OK`.
fn status_in(line: &str) -> Option<u16> {
    line.strip_prefix("HTTP/")?.split(' ').nth(1)?.parse().ok()
}
