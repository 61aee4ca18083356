//! Restricts downloads to the public internet, for URLs from documents that the user does not trust.
//!
//! The author of a domain XML document chooses the URLs that this machine opens. Host names are judged by the addresses to which the
//! connection is then made, so a change of the address in between does not help an attacker, and redirects are checked as well. Proxies are
//! not used, because they would resolve names themselves.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::redirect::Policy;
use reqwest::{ClientBuilder, Url};
use thiserror::Error;

/// Most redirects, as in browsers and in reqwest. More are probably a loop.
const REDIRECTS_MAX: usize = 10;

/// Why a URL is not opened.
#[derive(Debug, Error)]
pub(super) enum Closed {
    /// This address is not public.
    #[error("{0} is not on the public internet: add --trust to let this machine fetch it")]
    Private(String),
    /// There were more than [`REDIRECTS_MAX`] redirects.
    #[error("too many redirects")]
    Circle,
}

/// Restricts a client to the public internet.
pub(crate) fn confine(client: ClientBuilder) -> ClientBuilder {
    let policy = Policy::custom(|attempt| {
        if attempt.previous().len() > REDIRECTS_MAX {
            return attempt.error(Closed::Circle);
        }
        match is_private(attempt.url()) {
            true => {
                let host = attempt.url().host_str().unwrap_or_default().to_owned();
                attempt.error(Closed::Private(host))
            }
            false => attempt.follow(),
        }
    });
    client.no_proxy().redirect(policy).dns_resolver(PublicNames)
}

/// Does the URL contain an address that is not public? Host names are checked later, when they are resolved.
pub(crate) fn is_private(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default();
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    address.is_ok_and(|address| !is_public(address))
}

struct PublicNames;

impl Resolve for PublicNames {
    fn resolve(&self, name: Name) -> Resolving {
        Box::pin(async move {
            let found = tokio::net::lookup_host((name.as_str(), 0)).await?;
            let public: Vec<SocketAddr> = found.filter(|found| is_public(found.ip())).collect();
            if public.is_empty() {
                return Err(Closed::Private(name.as_str().to_owned()).into());
            }
            Ok(Box::new(public.into_iter()) as Addrs)
        })
    }
}

fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => is_public_v4(address),
        IpAddr::V6(address) => address.to_ipv4_mapped().map_or_else(|| is_public_v6(address), is_public_v4),
    }
}

/// Other special addresses are recognised by the standard library (RFC 6890).
fn is_public_v4(address: Ipv4Addr) -> bool {
    let [a, b, c, _] = address.octets();
    let is_special = match (a, b) {
        // This network, addresses of carriers, benchmarks, multicast and reserved addresses; below, protocol assignments.
        (0 | 224.., _) | (100, 64..128) | (198, 18 | 19) => true,
        (192, 0) => c == 0,
        _ => false,
    };
    !(is_special
        || address.is_private()
        || address.is_loopback()
        || address.is_link_local()
        || address.is_documentation())
}

/// Public addresses are in 2000::/3. Tunnels in that range lead to any IPv4 address (6to4, Teredo).
fn is_public_v6(address: Ipv6Addr) -> bool {
    let [a, b, ..] = address.segments();
    a & 0xe000 == 0x2000 && a != 0x2002 && !(a == 0x2001 && (b < 0x0200 || b == 0x0db8))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only addresses that are reachable from the internet are public, in every notation.
    #[test]
    fn public_addresses() {
        let check = |address: &str, expected: bool| {
            assert_eq!(is_public(address.parse().unwrap()), expected, "{address}");
        };
        for public in ["93.184.215.14", "100.63.0.1", "192.0.3.1", "2606:2800:21f:cb07::1", "::ffff:8.8.8.8"]
        {
            check(public, true);
        }
        let private =
            ["10.0.0.1", "127.0.0.1", "169.254.169.254", "100.64.0.1", "192.168.1.1", "0.0.0.0", "224.0.0.1"];
        let private_v6 = [
            "::1",
            "::",
            "fe80::1",
            "fd00::1",
            "::ffff:10.0.0.1",
            "64:ff9b::a00:1",
            "2002:a00:1::",
            "ff02::1",
        ];
        private.into_iter().chain(private_v6).for_each(|private| check(private, false));
    }

    /// Addresses in all notations of URLs are recognised.
    #[test]
    fn urls_of_private_addresses() {
        let check = |url: &str, expected: bool| {
            assert_eq!(is_private(&url.parse().unwrap()), expected, "{url}");
        };
        check("http://127.0.0.1:80/a", true);
        check("http://2130706433/a", true);
        check("http://[::1]/a", true);
        check("http://0x7f.1/a", true);
        check("https://example.org/a", false);
    }

    /// A host name is judged by the address to which it resolves.
    #[tokio::test]
    async fn names_that_lead_inside() {
        let refused =
            PublicNames.resolve("localhost".parse().unwrap()).await.err().expect("it is this machine");
        assert!(refused.to_string().contains("--trust"), "{refused}");
    }
}
