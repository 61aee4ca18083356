//! The WireGuard interface that carries the VXLAN of encrypted overlays. The private key never leaves the host.

use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::path::Path;

use dunlin_model::fnv::Fnv;
use dunlin_model::network::{ETHERNET_MTU, NetworkSpec, WIREGUARD_PORT};

use crate::error::blocking;
use crate::kernel::Kernel;
use crate::names::WIREGUARD;
use crate::plan::Topology;
use crate::tool::{IP, WG};
use crate::{Error, stored, sysctl};

/// The unique local /64 of the hosts inside the tunnel.
const PREFIX: u128 = 0xfd64_756e_6c69_6e00 << 64;

/// The address between which and others the VXLAN of a network runs, for the host with this address.
pub(crate) fn vxlan_address(spec: &NetworkSpec, host: IpAddr) -> IpAddr {
    if spec.is_encrypted() { inner_address(host) } else { host }
}

fn inner_address(host: IpAddr) -> IpAddr {
    Ipv6Addr::from_bits(PREFIX | u128::from(Fnv::of(host.to_string().as_bytes()))).into()
}

/// Sets the interface and its peers up, without ending their sessions. Returns the public key.
pub(crate) async fn converge(
    kernel: &Kernel,
    topology: &Topology,
    own: IpAddr,
    key_file: &Path,
) -> Result<String, Error> {
    let (link, address) = (kernel.links.get(WIREGUARD), inner_address(own));
    if link.is_none() {
        let added = IP.run(&["link", "add", "name", WIREGUARD, "type", "wireguard"], "").await;
        added.map_err(|error| Error::Unusable(format!("the kernel has no WireGuard ({error})")))?;
    }
    let private = private_key(key_file).await?;
    let mut config = format!("[Interface]\nPrivateKey = {}\nListenPort = {WIREGUARD_PORT}\n", private.trim());
    config.extend(topology.wireguard_keys.iter().filter(|(_, key)| is_key(key)).map(|(peer, key)| {
        let (endpoint, inner) = (SocketAddr::new(*peer, WIREGUARD_PORT), inner_address(*peer));
        format!("[Peer]\nPublicKey = {key}\nEndpoint = {endpoint}\nAllowedIPs = {inner}/128\n")
    }));
    WG.run(&["syncconf", WIREGUARD, "/dev/stdin"], &config).await?;
    let below =
        kernel.links.values().find(|link| link.has_address(own)).map_or(ETHERNET_MTU.into(), |link| link.mtu);
    let mtu = below.saturating_sub(if own.is_ipv4() { 60 } else { 80 });
    if !link.is_some_and(|link| link.is_up() && link.has_address(address) && link.mtu == mtu) {
        sysctl::write(&format!("ipv6/conf/{WIREGUARD}/disable_ipv6"), "0")?;
        IP.run(
            &["-batch", "-"],
            &format!(
                "link set dev {WIREGUARD} mtu {mtu} up\naddress replace {address}/64 dev {WIREGUARD} nodad"
            ),
        )
        .await?;
    }
    Ok(String::from_utf8_lossy(&WG.run(&["pubkey"], &private).await?).trim().to_owned())
}

/// 32 bytes in base64. One malformed key would make `wg` refuse all peers.
fn is_key(text: &str) -> bool {
    matches!(text.as_bytes(), [first @ .., last, b'='] if first.len() == 42 && first.iter().all(|byte| byte.is_ascii_alphanumeric() || b"+/".contains(byte)) && b"AEIMQUYcgkosw048".contains(last))
}

async fn private_key(file: &Path) -> Result<String, Error> {
    match tokio::fs::read_to_string(file).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        read => return read.map_err(Error::system(format!("read {}", file.display()))),
    }
    let (key, path) = (WG.run(&["genkey"], "").await?, file.to_owned());
    let text = String::from_utf8_lossy(&key).into_owned();
    blocking(&format!("write {}", file.display()), move || stored::replace(&path, &key)).await?;
    Ok(text)
}
