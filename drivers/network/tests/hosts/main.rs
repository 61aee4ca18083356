//! Tests against the real kernel, with network namespaces as hosts and guests. They need root.

#![cfg(test)]

mod closed;
mod encryption;
mod exposed;
mod firewalls;
mod forwarding;
mod lab;
mod lan;
mod namespace;
mod overlay;
mod services;

/// The kernel of a build machine may have neither VLANs, WireGuard nor connection tracking in bridges. Debian's has them.
fn run_nested(tests: &[&str]) {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/nested/network");
    assert!(
        std::process::Command::new(script)
            .arg(std::env::current_exe().unwrap())
            .args(tests)
            .status()
            .unwrap()
            .success()
    );
}

#[test]
fn real_qemu_debians_kernel_has_vlans_and_wireguard() {
    run_nested(&["lan::nested::vlans_keep_guests_apart", "encryption::nested::a_capture_shows_no_payload"]);
}

mod long {
    #[test]
    fn real_qemu_groups_and_nat_work_with_bridge_conntrack() {
        super::run_nested(&[
            "overlay::groups_are_stateful_and_move_with_their_guest",
            "exposed::guests_reach_published_ports_within_their_groups",
            "exposed::a_floating_address_moves_with_its_connections",
            "services::names_are_served_beside_a_server_of_the_host",
        ]);
    }
}
