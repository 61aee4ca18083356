//! Reads domain XML: the display. It always becomes VNC, also if it was another protocol, because libvirt's viewers support both.

use core::net::IpAddr;

use dunlin_model::Secret;
use dunlin_model::vm::vnc::VNC_PASSWORD_MAX;
use dunlin_model::vm::{Vnc, VncPort};

use super::XmlError;
use super::element::{Element, Import};
use super::remark::Loss;

/// Lowest port that a spec accepts.
const VNC_PORT_MIN: u16 = 5900;

/// Reads the display that the VM gets.
pub(super) fn display(devices: &mut Element<'_>, import: &mut Import) -> Result<Option<Vnc>, XmlError> {
    let mut all = devices.all("graphics");
    let mut place = |kind: &str| all.iter_mut().position(|one| one.attr("type") == Some(kind));
    let chosen = match import.is_exact() {
        true => place("vnc").filter(|place| *place == 0),
        false => ["vnc", "spice", "rdp", "sdl", "desktop", "dbus"].into_iter().find_map(&mut place),
    };
    let Some(mut element) = chosen.map(|place| all.remove(place)) else {
        if let Some(element) = all.first().filter(|_| import.is_exact()) {
            element.remark(import, Loss::Part, "only VNC displays are supported");
        }
        return Ok(None);
    };
    let is_vnc = element.attr("type") == Some("vnc");
    if !is_vnc {
        element.remark_attribute(import, Loss::Change, "type", "the VM has a VNC display");
    }
    let port = port(&mut element, is_vnc)?;
    let mut listen = element.attr("listen").unwrap_or_default();
    for mut inner in element.all("listen") {
        // Clients define again what they have read of a running domain. That address is not the one in its spec.
        let is_assigned = import.is_of_client() && inner.attr("type") == Some("network");
        listen = if is_assigned { "" } else { inner.attr("address").unwrap_or(listen) };
    }
    let listen = if listen == "localhost" { "127.0.0.1" } else { listen };
    if !listen.is_empty() && listen.parse::<IpAddr>().is_err() {
        element.remark_attribute(
            import,
            Loss::Change,
            "listen",
            format!("{listen:?} is not an address; it listens on 127.0.0.1"),
        );
    }
    let listen = Some(listen).filter(|listen| listen.parse::<IpAddr>().is_ok()).unwrap_or_default();
    let password = element.attr("passwd").map(|text| password(text, &element, import));
    if element.attr("passwdValidTo").is_some() {
        element.remark_attribute(import, Loss::Change, "passwdValidTo", "the password does not expire");
    }
    if element.child("gl").is_some_and(|mut gl| gl.attr("enable") == Some("yes")) {
        element.remark(import, Loss::Change, "the guest renders 3D graphics in software");
    }
    let listen = listen.to_owned();
    element.finish(import);
    Ok(Some(Vnc { listen, port, password }))
}

fn port(element: &mut Element<'_>, is_vnc: bool) -> Result<VncPort, XmlError> {
    let is_auto = element.attr("autoport") == Some("yes");
    match element.attr("port") {
        None | Some("-1" | "0") => Ok(VncPort::Auto),
        Some(_) if is_auto => Ok(VncPort::Auto),
        Some(port) => match port.parse() {
            // Spice can have any port, but a spec accepts only ports from that of VNC on.
            Ok(port) if is_vnc || port >= VNC_PORT_MIN => Ok(VncPort::Fixed(port)),
            Ok(_) => Ok(VncPort::Auto),
            Err(_) => {
                let problem = format!("{port:?} is not a port");
                Err(element.value("@port", problem, "5900 to 65535, or -1"))
            }
        },
    }
}

/// The password, shortened to the part that VNC uses.
fn password(text: &str, element: &Element<'_>, import: &mut Import) -> Secret {
    let mut end = text.len().min(VNC_PASSWORD_MAX);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    let used = text.get(..end).unwrap_or_default();
    if used.len() < text.len() {
        element.remark(import, Loss::Change, format!("only the first {end} bytes of its password are used"));
    }
    Secret::new(used)
}
