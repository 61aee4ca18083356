//! Keeps `librbd.py` connected for a while. Starting a program and logging in takes far longer than the requests that a new VM needs.

use std::io::{self, BufRead as _, BufReader, ErrorKind, Write as _};
use std::process::Child;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use dunlin_model::ceph::CephPool;
use serde::de::DeserializeOwned;

use super::client::{Client, error_of, stdout_of};

/// A session is used again for so long. Its program ends after twice that time, and so frees its 40 MiB.
const REUSE_MAX: Duration = Duration::from_secs(15);
/// Most sessions that wait for a request, in all pools together.
const IDLE_MAX: usize = 4;

static IDLE: Mutex<Vec<Session>> = Mutex::new(Vec::new());

struct Session {
    pool: CephPool,
    /// None: it has ended.
    program: Option<Child>,
    used: Instant,
}

/// Runs a verb of `librbd.py`. It blocks for as long as Ceph responds to its requests.
pub(super) fn request<T: DeserializeOwned>(pool: &CephPool, args: &[&str]) -> io::Result<T> {
    let mut session = take_idle(pool).map_or_else(|| Session::start(pool), Ok)?;
    let result = session.exchange(args);
    // After any other error its connection or its rights may be outdated.
    if result.as_ref().err().is_none_or(|error| error.kind() == ErrorKind::NotFound) {
        let mut idle = IDLE.lock().unwrap_or_else(PoisonError::into_inner);
        if idle.len() < IDLE_MAX {
            session.used = Instant::now();
            idle.push(session);
        }
    }
    result
}

fn take_idle(pool: &CephPool) -> Option<Session> {
    let mut idle = IDLE.lock().unwrap_or_else(PoisonError::into_inner);
    idle.retain(|session| session.used.elapsed() < REUSE_MAX);
    let at = idle.iter().rposition(|session| session.pool == *pool)?;
    Some(idle.remove(at))
}

impl Session {
    fn start(pool: &CephPool) -> io::Result<Self> {
        let idle_s = (2 * REUSE_MAX).as_secs().to_string();
        let program = Client::of(pool).librbd(&["serve", &idle_s]).spawn()?;
        Ok(Self { pool: pool.clone(), program: Some(program), used: Instant::now() })
    }

    fn exchange<T: DeserializeOwned>(&mut self, args: &[&str]) -> io::Result<T> {
        let (request, mut line) = (serde_json::to_string(args)? + "\n", String::new());
        if let Some(Child { stdin: Some(stdin), stdout: Some(stdout), .. }) = &mut self.program
            && stdin.write_all(request.as_bytes()).is_ok()
            && BufReader::new(stdout).read_line(&mut line)? > 0
        {
            return serde_json::from_str::<Result<T, String>>(&line)?.map_err(|message| error_of(&message));
        }
        // Its stderr says why it could not connect.
        self.program.take().map(|program| stdout_of(program.wait_with_output()?)).transpose()?;
        Err(io::Error::new(ErrorKind::Interrupted, "the connection to Ceph has ended"))
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        if let Some(program) = &mut self.program {
            // It may have ended by itself.
            let _ = program.kill().and_then(|()| program.wait());
        }
    }
}
