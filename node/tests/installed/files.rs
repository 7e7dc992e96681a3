//! A web server at `10.0.0.1:8000`. `GET` reads a file below a directory, and other methods write one.
//!
//! It appends the head of each HTTP request to `PATH.head`. A write gets the status 201.

use std::{
    fs::{self, File},
    io::{self, BufRead, BufReader, Read, Write},
    net::{TcpListener, TcpStream},
    path::Path,
    thread,
};

pub(super) fn serve(top: &'static Path) {
    let listener = TcpListener::bind("10.0.0.1:8000").unwrap();
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            // After an error the connection closes, and so its row fails.
            thread::spawn(move || respond(&stream, top));
        }
    });
}

fn respond(mut stream: &TcpStream, top: &Path) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    let mut head = String::new();
    while reader.read_line(&mut head)? > "\r\n".len() {}
    let path = top.join(head.split(' ').nth(1).unwrap_or_default().trim_start_matches('/'));
    File::options()
        .create(true)
        .append(true)
        .open(path.with_added_extension("head"))?
        .write_all(head.as_bytes())?;
    let (status, body) = if head.starts_with("GET ") {
        ("200 OK", fs::read(path)?)
    } else {
        let length =
            head.to_lowercase().lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        io::copy(&mut reader.take(length.unwrap_or(0)), &mut File::create(path)?)?;
        ("201 Created", Vec::new())
    };
    write!(stream, "HTTP/1.1 {status}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n", body.len())?;
    stream.write_all(&body)
}
