//! A site that a test serves on loopback.

use std::{net::SocketAddr, sync::Arc};

use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, copy_bidirectional},
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinHandle,
};

/// All its pages are empty, except `/redirect?URL`, which redirects a call to that URL with its method and
/// body. The site ends when this value is dropped.
pub(crate) struct Site {
    pub(crate) address: SocketAddr,
    leads_to: Arc<watch::Sender<Option<SocketAddr>>>,
    serving: JoinHandle<()>,
}

impl Site {
    pub(crate) async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let leads_to = Arc::new(watch::Sender::new(None));
        let current = Arc::clone(&leads_to);
        let serving = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let current = Arc::clone(&current);
                tokio::spawn(async move {
                    // Browsers open connections in advance. The name must count at the time of the call.
                    let _ = stream.peek(&mut [0]).await;
                    let to = *current.borrow();
                    // A browser may give up a connection at any time.
                    let _ = match to {
                        Some(to) => pass_on(stream, to).await,
                        None => answer(stream).await,
                    };
                });
            }
        });
        Self { address, leads_to, serving }
    }

    /// Lets the name of the site lead to another address, or to the site again. For the browser the origin
    /// stays the same.
    pub(crate) fn lead_to(&self, address: Option<SocketAddr>) {
        self.leads_to.send_replace(address);
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

async fn pass_on(mut stream: TcpStream, to: SocketAddr) -> std::io::Result<()> {
    copy_bidirectional(&mut stream, &mut TcpStream::connect(to).await?).await.map(drop)
}

/// Responds to one call after its last byte.
async fn answer(stream: TcpStream) -> std::io::Result<()> {
    let mut stream = BufReader::new(stream);
    let mut first = String::new();
    let mut line = String::new();
    stream.read_line(&mut first).await?;
    let mut bytes = 0;
    while line != "\r\n" {
        line.clear();
        if stream.read_line(&mut line).await? == 0 {
            return Ok(());
        }
        let (name, value) = line.split_once(':').unwrap_or_default();
        if name.eq_ignore_ascii_case("content-length") {
            bytes = value.trim().parse().unwrap();
        }
    }
    stream.read_exact(&mut vec![0; bytes]).await?;
    let path = first.split(' ').nth(1).unwrap_or_default();
    let head = match path.strip_prefix("/redirect?") {
        Some(url) => format!("307 Temporary Redirect\r\nLocation: {url}"),
        None => "200 OK".to_owned(),
    };
    let answer = format!(
        "HTTP/1.1 {head}\r\nAccess-Control-Allow-Origin: *\r\nContent-Type: text/html\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
    );
    stream.write_all(answer.as_bytes()).await?;
    stream.shutdown().await
}
