//! Tests network boot, serial numbers and the link of a NIC.

use dunlin_tests::fleet::guest_dir;
use dunlin_tests::network::command_beside;

use super::{boot, cluster};

#[test]
fn real_qemu_a_guest_sees_its_serial_numbers_and_its_link() -> anyhow::Result<()> {
    let fleet = cluster(2)?;
    boot(
        &fleet,
        &[("virtio", 1), ("scsi", 1)],
        "--disk-serial vda=DATA1 --disk-serial sdb=drive-scsi0 --smbios serial=a,b --nic user,link=down --boot-order net0",
    )?;
    fleet.until_in_guest(
        "web",
        "grep -q DATA1 /sys/block/vda/serial && grep -q drive-scsi0 /sys/block/sda/device/vpd_pg83",
    )?;
    fleet.in_guest("web", "grep -qx a,b /sys/class/dmi/id/product_serial")?;
    let has_carrier =
        |value: u8| fleet.until_in_guest("web", &format!("grep -qx {value} /sys/class/net/eth0/carrier"));
    fleet.line("vm migrate web --wait")?;
    has_carrier(0)?;
    fleet.line("vm set web --set-nic 0,link=up --wait")?;
    has_carrier(1)?;
    fleet.line("vm set web --set-nic 0,link=down --wait")?;
    has_carrier(0)
}

#[test]
fn real_qemu_a_guest_boots_over_the_network() -> anyhow::Result<()> {
    let fleet = cluster(1)?;
    let (folder, guest) = (fleet.scratch(), guest_dir()?);
    for file in ["vmlinuz", "initrd.img"] {
        std::fs::copy(guest.join(file), folder.join(file))?;
    }
    let cmdline = std::fs::read_to_string(guest.join("cmdline"))?;
    std::fs::write(
        folder.join("script"),
        format!("#!ipxe\nkernel vmlinuz {}\ninitrd initrd.img\nboot\n", cmdline.trim()),
    )?;
    fleet.on_host(
        "host-1",
        "ip tuntap add pxe mode tap && ip address add 10.77.0.1/24 dev pxe && ip link set pxe up",
    )?;
    let serve = format!(
        "exec dnsmasq --no-daemon --conf-file=/dev/null --port=0 --interface=pxe --bind-interfaces --leasefile-ro --no-ping \
         --dhcp-range=10.77.0.2,10.77.0.9 --dhcp-boot=script --enable-tftp --tftp-root={}",
        folder.display()
    );
    let mut server = command_beside(fleet.agent("host-1")?.pid, &serve).spawn()?;
    let started =
        fleet.line("vm create web --mem-mib 256 --disk empty=8 --nic tap=pxe --boot-order net0 --start");
    let booted = started.and_then(|_| fleet.wait_output("web", "ready button="));
    server.kill()?;
    server.wait()?;
    booted
}
