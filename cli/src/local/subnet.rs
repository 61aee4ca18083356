//! Chooses the network for the hosts of a local cluster: a /24 that this machine does not use yet.

use dunlin_model::Invalid;

/// Prefix of the networks that are tried if none is given. The first cluster gets the first one.
const USUAL: &str = "10.77";

/// The first three numbers of the network: the given ones, or free ones. `routes` is the output of `ip route`.
pub(super) fn choose(asked: Option<&str>, routes: &str) -> Result<String, Invalid> {
    let free =
        || (0..=u8::MAX).map(|third| format!("{USUAL}.{third}")).find(|net| holder(net, routes).is_none());
    let refuse = |problem: String| {
        let free = free().unwrap_or_else(|| format!("{USUAL}.0"));
        Invalid::new(
            "--subnet",
            problem,
            format!("the first three octets of a free /24 network, as in {free}"),
        )
    };
    let Some(asked) = asked else {
        return free()
            .ok_or_else(|| refuse(format!("every /24 network in {USUAL}.0.0/16 is in use on this machine")));
    };
    let numbers: Vec<_> = asked.split('.').map(str::parse::<u8>).collect();
    if numbers.len() != 3 || numbers.iter().any(Result::is_err) {
        return Err(refuse(format!("{asked:?} is not three octets")));
    }
    match holder(asked, routes) {
        None => Ok(asked.to_owned()),
        Some(interface) => Err(refuse(format!("{asked}.0/24 is in use on this machine, by {interface}"))),
    }
}

/// The interface that already leads to this network or a part of it.
pub(super) fn holder<'a>(subnet: &str, routes: &'a str) -> Option<&'a str> {
    let ours = format!("{subnet}.");
    let part = |destination: &str| {
        let (address, length) = destination.split_once('/').unwrap_or((destination, "32"));
        address.starts_with(&ours) && length.parse().is_ok_and(|length: u8| length >= 24)
    };
    let taken = routes.lines().find(|line| line.split_whitespace().next().is_some_and(part))?;
    Some(
        taken
            .split_once(" dev ")
            .and_then(|(_, rest)| rest.split_whitespace().next())
            .unwrap_or("another route"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROUTES: &str = "default via 172.17.0.1 dev eth0\n\
         10.0.0.0/8 via 172.17.0.9 dev tun0\n\
         10.77.0.0/24 dev dl0a1b2c proto kernel scope link src 10.77.0.254\n\
         10.77.1.9 dev wg0 scope link\n\
         10.77.20.0/24 dev dl3d4e5f proto kernel scope link src 10.77.20.254 linkdown\n";

    /// Each cluster gets its own network, and one that is in use is refused.
    #[test]
    fn no_network_is_taken_twice() {
        assert_eq!(choose(None, "").as_deref(), Ok("10.77.0"));
        assert_eq!(choose(None, ROUTES).as_deref(), Ok("10.77.2"));
        for free in ["10.77.2", "10.78.0", "192.168.5"] {
            assert_eq!(choose(Some(free), ROUTES).as_deref(), Ok(free));
        }
        let taken = choose(Some("10.77.20"), ROUTES).unwrap_err().to_string();
        assert!(
            taken.contains("--subnet") && taken.contains("by dl3d4e5f") && taken.contains("10.77.2"),
            "{taken}"
        );
        for wrong in ["", "10.77", "10.77.0.0", "10.77.256", "a.b.c"] {
            assert!(choose(Some(wrong), "").is_err(), "{wrong}");
        }
    }
}
