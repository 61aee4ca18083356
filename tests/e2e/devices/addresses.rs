//! Tests that a guest finds each of its devices where it was.

use std::collections::BTreeMap;

use anyhow::ensure;
use dunlin_tests::fleet::BOOT_LIMIT;
use dunlin_tests::{Fleet, console, eventually};

use super::{boot, cluster};

/// Prints the MAC address of each card and the size of each disk, which tells them apart, with the path in sysfs. That has the numbers of
/// all PCI buses on the way. The numbers that the kernel hands out in the order of probing are cut out.
const LIST: &str = r"sh echo list-$((1+1)) $(for d in /sys/class/net/eth* /sys/block/[sv]d*; do [ -e $d ] && echo $(cat $d/address $d/size 2>&-)=$(readlink -f $d/device); done | sed -E 's,/(virtio|host|ata)[0-9]+,,g; s,target[0-9]+(:[^/]*).*,\1,')";

struct Guest<'a> {
    fleet: &'a Fleet,
    name: &'a str,
    known: BTreeMap<String, String>,
}

impl Guest<'_> {
    /// Runs commands, waits until the guest has all its devices, and checks that none has moved.
    fn after(&mut self, lines: &str) -> anyhow::Result<()> {
        lines.split_terminator("; ").try_for_each(|line| self.fleet.line(line).map(drop))?;
        let spec = self.fleet.vm(self.name)?.spec;
        // The guest takes no input before it ticks.
        console::ask(self.fleet, self.name, "", "tick ", BOOT_LIMIT)?;
        let found = eventually(&format!("the devices after {lines}"), BOOT_LIMIT, || {
            let line = console::ask(self.fleet, self.name, LIST, "list-2 ", BOOT_LIMIT)
                .map_err(|e| format!("{e:#}"))?;
            let pairs = line.split(' ').filter_map(|pair| pair.split_once("=/sys"));
            let found: BTreeMap<_, _> =
                pairs.map(|(device, path)| (device.to_owned(), path.trim().to_owned())).collect();
            if found.len() == spec.disks.len() + spec.nics.len() && !found.contains_key("0") {
                Ok(found)
            } else {
                Err(line)
            }
        })?;
        let known = std::mem::replace(&mut self.known, found);
        ensure!(
            self.known.iter().all(|(device, path)| known.get(device).is_none_or(|was| was == path)),
            "{lines}: {known:#?} became {:#?}",
            self.known
        );
        Ok(())
    }

    fn set_while_off(&mut self, flags: &str) -> anyhow::Result<()> {
        self.after(&format!("vm destroy web --wait; vm set web {flags}; vm start web --wait"))
    }
}

/// The new disks need more ports than the first slot of q35 has, and a controller.
#[test]
fn real_qemu_devices_stay_when_others_come_and_go() -> anyhow::Result<()> {
    let fleet = cluster(2)?;
    boot(&fleet, &[("virtio", 1)], "--disk empty=2 --nic user --nic user,model=e1000")?;
    let mut guest = Guest { fleet: &fleet, name: "web", known: BTreeMap::new() };
    guest.after("")?;
    let more: Vec<_> = (4..11).map(|mib| format!("--add-disk empty={mib}")).collect();
    guest.set_while_off(&format!("--remove-disk vda --add-disk empty=3,bus=scsi {}", more.join(" ")))?;
    guest.after("vm set web --add-disk empty=11 --wait; vm migrate web --wait")
}

mod long {
    use dunlin_model::fnv::Fnv;

    use super::*;

    #[test]
    fn real_qemu_no_device_moves_in_a_random_life() -> anyhow::Result<()> {
        for machine in ["q35", "pc"] {
            let fleet = cluster(2)?;
            boot(
                &fleet,
                &[("virtio", 1)],
                &format!("--machine {machine} --disk empty=2,bus=scsi --nic user --nic user"),
            )?;
            let mut guest = Guest { fleet: &fleet, name: "web", known: BTreeMap::new() };
            guest.after("")?;
            for step in 3..19 {
                let (spec, draw) = (
                    fleet.vm("web")?.spec,
                    usize::try_from(Fnv::of(format!("{step}{machine} seed 1").as_bytes()) >> 32)?,
                );
                let change = match draw % 6 {
                    0 if spec.disks.len() > 2 => {
                        format!("--remove-disk {}", spec.disks[2 + draw / 24 % (spec.disks.len() - 2)].name)
                    }
                    1 if spec.nics.len() > 1 => "--remove-nic 0".to_owned(),
                    2 => "--add-nic user".to_owned(),
                    3 => format!("--add-disk empty={step},bus=scsi"),
                    _ => format!("--add-disk empty={step}"),
                };
                // A start leaves four ports free.
                match draw / 6 % 4 {
                    way if way == 0 || step % 5 == 0 => guest.set_while_off(&change)?,
                    1 => guest.after(&format!("vm set web {change} --wait; vm migrate web --wait"))?,
                    _ => guest.after(&format!("vm set web {change} --wait"))?,
                }
            }
            guest.set_while_off("--rng")?;
            guest.name = "copy";
            guest.after("vm destroy web --wait; vm clone web copy; vm start copy --wait")?;
        }
        Ok(())
    }
}
