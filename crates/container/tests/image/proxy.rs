//! A proxy on loopback that spoils chosen responses of a registry.

use std::{
    collections::VecDeque,
    io::{self, BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::{Arc, Mutex, MutexGuard, mpsc::Receiver},
    thread,
};

use capstan_fixtures::Registry;

pub(super) enum Fault {
    /// Responds with this status, and asks for no wait.
    Status(&'static str),
    /// Responds with this status line, these headers and this body.
    Response(String),
    /// Closes the connection before the last bytes.
    Cut,
    /// Holds the last bytes back until the channel is closed.
    Stall(Receiver<()>),
    /// Changes the last byte.
    Damage,
}

#[derive(Default)]
struct Script {
    /// Each applies to the next request whose path has the string.
    faults: VecDeque<(String, Fault)>,
    requests: Vec<String>,
}

#[derive(Clone)]
pub(super) struct Proxy {
    address: SocketAddr,
    registry: SocketAddr,
    script: Arc<Mutex<Script>>,
}

impl Proxy {
    pub(super) fn start(registry: &Registry) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        let proxy = Self { address, registry: registry.address(), script: Arc::default() };
        let serving = proxy.clone();
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let serving = serving.clone();
                thread::spawn(move || serving.serve(client));
            }
        });
        proxy
    }

    /// The reference of an image of the registry, through this proxy.
    pub(super) fn route(&self, image: &str) -> String {
        image.replace(&self.registry.to_string(), &self.address.to_string())
    }

    pub(super) fn spoil(&self, path: &str, fault: Fault) {
        self.script().faults.push_back((path.to_owned(), fault));
    }

    pub(super) fn requests(&self, path: &str) -> usize {
        self.script().requests.iter().filter(|request| request.contains(path)).count()
    }

    fn script(&self) -> MutexGuard<'_, Script> {
        self.script.lock().expect("no thread panics")
    }

    fn serve(&self, mut client: TcpStream) -> io::Result<()> {
        let mut reader = BufReader::new(client.try_clone()?);
        // skopeo tries TLS first.
        if !reader.fill_buf()?.first().is_some_and(u8::is_ascii_uppercase) {
            return client.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n");
        }
        let head: Vec<_> = reader.lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
        let fault = {
            let mut script = self.script();
            script.requests.push(head.join("\n"));
            script.faults.pop_front_if(|(path, _)| head[0].contains(&**path))
        };
        let mut registry = TcpStream::connect(self.registry)?;
        write!(registry, "{}\r\nConnection: close\r\n\r\n", head.join("\r\n"))?;
        let mut response = Vec::new();
        registry.read_to_end(&mut response)?;
        let last = response.len().saturating_sub(1);
        match fault.map(|(_, fault)| fault) {
            None => {}
            Some(Fault::Status(status)) => {
                let headers = "Retry-After: 0\r\nContent-Length: 0\r\nConnection: close";
                response = format!("HTTP/1.1 {status}\r\n{headers}\r\n\r\n").into();
            }
            Some(Fault::Response(text)) => response = format!("HTTP/1.0 {text}").replace('\n', "\r\n").into(),
            Some(Fault::Cut) => response.truncate(last),
            Some(Fault::Damage) => response[last] ^= 1,
            Some(Fault::Stall(released)) => {
                client.write_all(response.drain(..last).as_slice())?;
                let _ = released.recv();
            }
        }
        client.write_all(&response)
    }
}
