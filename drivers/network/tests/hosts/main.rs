//! Tests against the real kernel, with network namespaces as hosts and guests. They need root.

#![cfg(test)]

mod closed;
mod forwarding;
mod lab;
mod lan;
mod namespace;
mod overlay;

/// The kernel of a build machine may have neither VLANs nor connection tracking in bridges. Debian's has both.
#[test]
fn real_qemu_debians_kernel_has_vlans_and_bridge_conntrack() {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/nested/network");
    let tests =
        ["lan::nested::vlans_keep_guests_apart", "overlay::groups_are_stateful_and_move_with_their_guest"];
    assert!(
        std::process::Command::new(script)
            .arg(std::env::current_exe().unwrap())
            .args(tests)
            .status()
            .unwrap()
            .success()
    );
}
