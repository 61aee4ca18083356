//! Decides who may use the local port: other users of this machine and pages of other sites can reach it too.

use std::sync::atomic::{AtomicBool, Ordering};

use dunlin_pki::Sha256;
use hyper::HeaderMap;
use hyper::header::{COOKIE, HOST, ORIGIN};

const LINK_PATH: &str = "/enter/";

/// What to do with a request.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Forward,
    /// Set this cookie, and go to the first page.
    LogIn(String),
    Refuse(&'static str),
}

pub(super) struct Guard {
    link: String,
    is_link_used: AtomicBool,
    /// Name and value. Browsers do not keep the cookies of different ports apart, so the name has the port.
    cookie: String,
}

impl Guard {
    pub(super) fn new(port: u16, link_secret: &str, cookie_secret: &str) -> Self {
        let (link, cookie) =
            (format!("{LINK_PATH}{link_secret}"), format!("dunlin-portal-{port}={cookie_secret}"));
        Self { link, is_link_used: AtomicBool::new(false), cookie }
    }

    pub(super) fn link(&self) -> &str {
        &self.link
    }

    pub(super) fn judge(&self, path: &str, headers: &HeaderMap) -> Verdict {
        let host = headers.get(HOST).map(|host| [b"http://", host.as_bytes()].concat());
        if headers.get(ORIGIN).is_some_and(|origin| Some(origin.as_bytes()) != host.as_deref()) {
            return Verdict::Refuse("The request comes from a different origin.");
        }
        let mut cookies =
            headers.get_all(COOKIE).iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
        let has_cookie = cookies.any(|cookie| is_same(cookie.trim_ascii(), &self.cookie));
        if is_same(path.as_bytes(), &self.link)
            && (!self.is_link_used.swap(true, Ordering::Relaxed) || has_cookie)
        {
            return Verdict::LogIn(format!("{}; Path=/; HttpOnly; SameSite=Strict", self.cookie));
        }
        if has_cookie {
            return Verdict::Forward;
        }
        Verdict::Refuse(
            "This browser is not logged in, and each link works only once. Run `dunlin portal` again.",
        )
    }
}

/// Compares hashes, so that the time taken says nothing about the secret.
fn is_same(given: &[u8], secret: &str) -> bool {
    let hash = |bytes: &[u8]| {
        let mut hasher = Sha256::default();
        hasher.update(bytes);
        hasher.finalize()
    };
    hash(given) == hash(secret.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_browser_with_the_link_gets_in() {
        let guard = Guard::new(80, "link", "secret");
        let judge = |path: &str, more: &[(&'static str, &str)]| {
            let headers = [("host", "127.0.0.1:80")].iter().chain(more);
            guard.judge(
                path,
                &headers.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect(),
            )
        };
        let cookie = ("cookie", "a=b; dunlin-portal-80=secret");
        let is_refused = |verdict| matches!(verdict, Verdict::Refuse(_));
        assert!(is_refused(judge("/", &[])) && is_refused(judge("/enter/guess", &[])));
        assert!(
            matches!(judge("/enter/link", &[]), Verdict::LogIn(set) if set.starts_with("dunlin-portal-80=secret;"))
        );
        assert!(is_refused(judge("/enter/link", &[])));
        assert!(is_refused(judge("/v1/vms", &[("cookie", "dunlin-portal-80=guess")])));
        assert!(is_refused(judge("/v1/vms", &[cookie, ("origin", "http://127.0.0.1:81")])));
        assert_eq!(judge("/v1/vms", &[cookie, ("origin", "http://127.0.0.1:80")]), Verdict::Forward);
    }
}
