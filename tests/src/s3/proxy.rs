//! An HTTP proxy in front of the S3 server. Hosts reach the server through it, and tests inject faults there.

use std::fmt;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use super::Server;

/// Limit for a request that a test waits for.
const REQUEST_LIMIT: Duration = Duration::from_secs(120);

/// What goes wrong with a request.
#[derive(Clone, Copy, Debug)]
pub enum Fault {
    /// It is refused with status 503.
    Throttle,
    /// The server carries it out, and the connection is closed.
    LoseResponse,
    /// The same, but only the last byte of the response is lost.
    CutResponse,
}

/// Gets the first line of each request.
type Rule = Arc<dyn Fn(&str) -> Option<Fault> + Send + Sync>;

/// The proxy. It runs until the process ends.
pub struct Proxy {
    /// Its URL.
    pub endpoint: String,
    rule: Arc<Mutex<Rule>>,
}

impl fmt::Debug for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.endpoint)
    }
}

impl Proxy {
    /// Listens on an address of this machine.
    pub fn start(server: &Server, address: &str) -> anyhow::Result<Self> {
        let (listener, server) = (TcpListener::bind((address, 0))?, server.address);
        let rule: Arc<Mutex<Rule>> = Arc::new(Mutex::new(Arc::new(|_| None)));
        let proxy = Self { endpoint: format!("http://{}", listener.local_addr()?), rule: Arc::clone(&rule) };
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let rule = Arc::clone(&rule.lock().expect("nothing panics with it"));
                std::thread::spawn(move || relay(&client, server, &rule));
            }
        });
        Ok(proxy)
    }

    /// Decides on each request from now on, by its first line.
    pub fn set_rule(&self, rule: impl Fn(&str) -> Option<Fault> + Send + Sync + 'static) {
        *self.rule.lock().expect("nothing panics with it") = Arc::new(rule);
    }

    /// Calls `cause`, and waits for a request with this method and text. That request is held back until the sender is dropped.
    pub fn hold<T>(
        &self,
        (method, text): (&'static str, &'static str),
        cause: impl FnOnce() -> T,
    ) -> anyhow::Result<(T, mpsc::Sender<()>)> {
        let (arrive, arrived) = mpsc::channel();
        self.set_rule(move |line| {
            let (release, released) = mpsc::channel();
            if line.starts_with(method) && line.contains(text) && arrive.send(release).is_ok() {
                let _ = released.recv();
            }
            None
        });
        Ok((cause(), arrived.recv_timeout(REQUEST_LIMIT)?))
    }
}

/// The lines of a message's head, and its body, which has `default_bytes` unless the head gives its length.
fn read_message(stream: &TcpStream, default_bytes: u64) -> (Vec<String>, io::Take<BufReader<&TcpStream>>) {
    let mut reader = BufReader::new(stream);
    let head: Vec<String> =
        (&mut reader).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let length =
        head.iter().find_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());
    (head, reader.take(length.unwrap_or(default_bytes)))
}

/// Passes one request on, and closes the connection.
fn relay(mut client: &TcpStream, server: SocketAddr, rule: &Rule) -> io::Result<()> {
    let (head, mut body) = read_message(client, 0);
    let fault = head.first().and_then(|line| rule(line));
    if let Some(Fault::Throttle) = fault {
        io::copy(&mut body, &mut io::sink())?;
        return client.write_all(
            b"HTTP/1.1 503 Slow Down\r\nconnection: close\r\n\r\n<Error><Code>SlowDown</Code></Error>",
        );
    }
    let mut server = TcpStream::connect(server)?;
    server.write_all((head.join("\r\n") + "\r\nconnection: close\r\n\r\n").as_bytes())?;
    io::copy(&mut body, &mut server)?;
    if body.limit() > 0 {
        return Ok(());
    }
    // After a refusal, SeaweedFS sometimes leaves the connection open.
    let (head, mut body) = read_message(&server, u64::MAX);
    let mut response = (head.join("\r\n") + "\r\n\r\n").into_bytes();
    body.read_to_end(&mut response)?;
    match fault {
        Some(Fault::LoseResponse) => response.clear(),
        Some(Fault::CutResponse) => response.truncate(response.len().saturating_sub(1)),
        _ => {}
    }
    client.write_all(&response)
}
