//! Runs Ceph's programs for one pool. They get the key in their environment, which unlike a command line only root can read.
//!
//! Errors have the kind `NotFound`, `AlreadyExists`, `PermissionDenied` or `TimedOut` where Ceph says so.

use std::io::{self, ErrorKind};
use std::process::{Child, ExitStatus, Output, Stdio};
use std::time::Duration;

use dunlin_model::Secret;
use dunlin_model::ceph::CephPool;
use dunlin_model::vm::DiskAuth;
use dunlin_program::{Cause, Deadline, ProgramError, command};
use serde::de::DeserializeOwned;
use tokio::process::Command;

/// Longest wait for a monitor, s. It outlasts an election; by default Ceph tries a wrong key for five minutes.
const CONNECT_TIMEOUT_S: u32 = 15;
/// Longest wait for one request, s. Ceph needs about 25 s to mark a dead OSD down, and by default waits for ever.
const REQUEST_TIMEOUT_S: u32 = 60;
/// Longest run of a program that makes only a few requests.
pub const RUN_TIMEOUT: Duration = Duration::from_secs(120);
/// Longest run of one whose requests grow with an image, such as a removal. Each of those has its own limit.
const LONG_RUN_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// Longest message of a program that is passed on, characters.
const MESSAGE_CHARS_MAX: usize = 512;

/// The Python that has Ceph's modules, as for the program `ceph`.
const PYTHON: &str = "/usr/bin/python3";

/// A client of a pool, with one of its logins.
#[derive(Clone, Copy, Debug)]
pub struct Client<'a> {
    pool: &'a CephPool,
    auth: &'a DiskAuth,
}

/// A program that is ready to run.
#[derive(Debug)]
#[must_use]
pub struct Request(Command);

impl<'a> Client<'a> {
    pub const fn of(pool: &'a CephPool) -> Self {
        Self { pool, auth: &pool.auth }
    }

    /// A client with the login that QEMU gets.
    pub const fn guest_of(pool: &'a CephPool) -> Self {
        Self { pool, auth: &pool.guest_auth }
    }

    pub fn user(&self) -> &str {
        &self.auth.user
    }

    /// The name by which `rbd` knows an image.
    pub fn spec(&self, image: &str) -> String {
        format!("{}/{image}", self.namespace())
    }

    /// The same for the namespace of the images.
    pub fn namespace(&self) -> String {
        format!("{}/{}", self.pool.pool, self.pool.namespace)
    }

    pub fn rbd(&self, args: &[&str]) -> Request {
        self.request("rbd", args)
    }

    /// A verb of `librbd.py`, with the name of an image if it takes one.
    pub fn librbd(&self, args: &[&str]) -> Request {
        let mut command = command(PYTHON);
        command.args([
            "-I",
            "-c",
            include_str!("librbd.py"),
            &self.auth.user,
            &self.pool.pool,
            &self.pool.namespace,
        ]);
        command.args(args);
        self.configured(command)
    }

    /// `rados` in the namespace that guests cannot reach.
    pub fn rados(&self, args: &[&str]) -> Request {
        self.rados_in(&self.pool.meta_namespace(), args)
    }

    pub fn rados_in(&self, namespace: &str, args: &[&str]) -> Request {
        self.request("rados", &[&["-p", &self.pool.pool, "-N", namespace], args].concat())
    }

    pub fn ceph(&self, args: &[&str]) -> Request {
        self.request("ceph", args)
    }

    fn request(&self, program: &str, args: &[&str]) -> Request {
        let mut command = command(program);
        // The host's own config may be that of another Ceph cluster.
        command.args(["--conf", "/dev/null", "--id", &self.auth.user]).args(args);
        self.configured(command)
    }

    fn configured(&self, mut command: Command) -> Request {
        let monitors: Vec<String> = self.pool.servers().iter().map(ToString::to_string).collect();
        let settings = format!(
            "--mon-host={} --key={} --keyring=/dev/null --client-mount-timeout={CONNECT_TIMEOUT_S} \
             --rados-mon-op-timeout={REQUEST_TIMEOUT_S} --rados-osd-op-timeout={REQUEST_TIMEOUT_S}",
            monitors.join(","),
            self.auth.password.as_ref().map_or("", Secret::expose),
        );
        command.env("CEPH_ARGS", settings);
        Request(command)
    }
}

impl Request {
    /// Runs the program and returns its stdout. Dropping the call kills it.
    pub async fn run(self) -> io::Result<Vec<u8>> {
        self.run_with(&[], RUN_TIMEOUT).await
    }

    /// Runs the program with this stdin and deadline.
    pub async fn run_with(mut self, stdin: &[u8], timeout: Duration) -> io::Result<Vec<u8>> {
        let command = self.0.stdin(dunlin_program::input(stdin)?);
        dunlin_program::run(command, Deadline::After(timeout)).await.map_err(failure)
    }

    /// Runs the program and parses its response.
    pub async fn json<T: DeserializeOwned>(mut self) -> io::Result<T> {
        self.0.args(["--format", "json"]);
        self.parsed().await
    }

    /// The same for a program that prints JSON anyway.
    pub async fn parsed<T: DeserializeOwned>(self) -> io::Result<T> {
        Ok(serde_json::from_slice(&self.run().await?)?)
    }

    /// The same on this thread.
    pub fn parsed_blocking<T: DeserializeOwned>(self) -> io::Result<T> {
        Ok(serde_json::from_slice(&self.run_blocking()?)?)
    }

    /// Gives the program a file as its stdin, for `run_blocking`.
    pub fn reading(mut self, file: std::fs::File) -> Self {
        self.0.stdin(file);
        self
    }

    /// Starts the program, with a pipe to its stdin.
    pub(super) fn spawn(mut self) -> io::Result<Child> {
        self.0
            .as_std_mut()
            .env("LC_ALL", "C")
            .stdin(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(|e| not_started(&e))
    }

    /// Runs the program on this thread, for as long as Ceph responds to its requests.
    pub fn run_blocking(mut self) -> io::Result<Vec<u8>> {
        dunlin_program::run_blocking(&mut self.0, Deadline::After(LONG_RUN_TIMEOUT)).map_err(failure)
    }
}

/// Turns an error of this kind into `None`.
pub fn unless<T>(kind: ErrorKind, result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == kind => Ok(None),
        result => result.map(Some),
    }
}

/// Never `NotFound`, which would mean that an image is missing.
fn not_started(error: &io::Error) -> io::Error {
    io::Error::other(format!("cannot run Ceph's tools ({error}); install the package ceph-common"))
}

fn timed_out() -> io::Error {
    io::Error::new(
        ErrorKind::TimedOut,
        "Ceph does not respond: it may be unreachable, full or without a quorum",
    )
}

fn failure(error: ProgramError) -> io::Error {
    match error.cause {
        Cause::Missing => not_started(&ErrorKind::NotFound.into()),
        Cause::Io(error) => not_started(&error),
        Cause::TimedOut(_) => timed_out(),
        Cause::Failed { status, stdout, stderr } => ended_with(status, &stdout, &stderr),
    }
}

pub(super) fn stdout_of(Output { status, stdout, stderr }: Output) -> io::Result<Vec<u8>> {
    if status.success() {
        Ok(stdout)
    } else {
        Err(ended_with(status, &stdout, &String::from_utf8_lossy(&stderr)))
    }
}

fn ended_with(status: ExitStatus, stdout: &[u8], stderr: &str) -> io::Error {
    if status.code().is_none() {
        io::Error::new(ErrorKind::Interrupted, format!("a program of Ceph has crashed ({status})"))
    } else if stdout.starts_with(b"No such key") {
        ErrorKind::NotFound.into()
    } else {
        error_of(stderr)
    }
}

/// `rados` exits with 1 whatever went wrong, so the message has to tell.
pub(super) fn error_of(stderr: &str) -> io::Error {
    if stderr.contains("handle_auth_bad_method") || stderr.contains("failed to decode key") {
        return io::Error::other("Ceph refuses the user or its key");
    }
    if stderr.contains("ModuleNotFoundError") {
        return not_started(&io::Error::other("Python lacks the modules rados and rbd"));
    }
    if stderr.contains("(16) Device or resource busy: error removing image") {
        return io::Error::new(
            ErrorKind::ResourceBusy,
            "a client has the image open, or died within the last 30 s",
        );
    }
    let last = stderr.split(['\n', '\r']).map(str::trim).rfind(|line| !line.is_empty()).unwrap_or_default();
    let has = |parts: &[&str]| parts.iter().any(|part| last.contains(part));
    let kind = match () {
        () if has(&["timed out", "failed to fetch mon config", "couldn't connect"]) => return timed_out(),
        () if has(&["opening pool"]) && has(&["(2) No such", "does not exist"]) => {
            let advice = "if it was renamed, set its new name, and stop and start the VMs that ran then: their disks hang";
            return io::Error::other(format!("{last:.MESSAGE_CHARS_MAX$}; {advice}"));
        }
        () if has(&["opening pool", "default pool"]) => ErrorKind::Other,
        () if has(&["(2) No such"]) => ErrorKind::NotFound,
        // What `librbd.py` gets at once from a full pool, for which other programs wait.
        () if has(&["(122) Disk quota", "(28) No space"]) => ErrorKind::TimedOut,
        () if has(&["(17) File exists"]) => ErrorKind::AlreadyExists,
        () if has(&["(1) Operation not", "(13) Permission"]) => ErrorKind::PermissionDenied,
        () => ErrorKind::Other,
    };
    io::Error::new(kind, last.chars().take(MESSAGE_CHARS_MAX).collect::<String>())
}
