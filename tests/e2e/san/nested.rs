//! Each verb once, and the faults of a SAN.

use anyhow::ensure;
use dunlin_tests::console;
use rustix::process::Signal;

use super::site::{HOSTS, LIMIT, Site, WWID};
use crate::backup::back_up_to;
use crate::snapshot::{last, later};

/// True once the pool has nothing but its leases and documents, and perhaps images.
const IS_EMPTY: &str = "[ $(lvs --noheadings -o name | grep -vc image) = 2 ]";

fn writes_on(site: &Site) -> anyhow::Result<()> {
    later(&site.fleet, last(&site.fleet)? + 3)
}

#[test]
fn each_verb_works() -> anyhow::Result<()> {
    let site = Site::with_guest(&[])?;
    volumes(&site)?;
    copies(&site)?;
    site.ok("snapshot create web before --wait")?;
    let kept = last(&site.fleet)?;
    site.ok("vm migrate web --to host-2 --wait")?;
    later(&site.fleet, kept + 5)?;
    site.ok("snapshot revert before --wait")?;
    ensure!((1..=kept + 1).contains(&site.resumed_at("web", 2)?));
    site.ok("snapshot delete before --wait")?;
    for pool in ["local", "san"] {
        site.ok(&format!("vm migrate web --pool {pool} --wait"))?;
        writes_on(&site)?;
    }
    // The other host has had a volume of the same name.
    site.ok("vm migrate web --wait")?;
    for host in HOSTS {
        host.sh("echo offline >/sys/block/sda/device/state")?;
    }
    site.until_shown("doctor", "has lost 1 of its 2 paths")?;
    writes_on(&site)?;
    site.ok("vm delete web --wait")?;
    HOSTS[1].until(IS_EMPTY)
}

/// Uploads a volume, grows it under the guest, and downloads what that has written to the new part.
fn volumes(site: &Site) -> anyhow::Result<()> {
    let [sent, received] = ["sent.raw", "received.qcow2"].map(|name| site.fleet.scratch().join(name));
    std::fs::write(&sent, vec![7; 1 << 20])?;
    site.ok(&format!("volume upload data {} --pool san", sent.display()))?;
    site.ok("volume attach data --vm web --wait")?;
    site.ok("volume grow data --size 9")?;
    let write = "sh until [ $(cat /sys/block/vdb/size) = 18432 ]; do sleep 1; done; \
        dd if=/dev/vdb of=/dev/vdb bs=1M seek=1 count=8 && sync && echo wrote-$((40+2))";
    console(&site.fleet, "web", write, "wrote-42", LIMIT)?;
    site.ok("volume detach data --wait")?;
    site.ok(&format!("volume download data {}", received.display()))?;
    crate::share::run("qemu-io", &["-c", "read -P 7 0 9M", &received.display().to_string()])?;
    site.ok("volume delete data").map(drop)
}

/// Restores an incremental backup, and clones the VM in both ways.
fn copies(site: &Site) -> anyhow::Result<()> {
    // Only the first host has the backups, so the restore has to go there although the other is empty.
    HOSTS[1].sh("rmdir /tmp/backups")?;
    site.ok("pool create backups --path /tmp/backups")?;
    dunlin_tests::pool::ready_on(&site.fleet, "backups", 1)?;
    back_up_to(&site.fleet, "backups")?;
    let written = last(&site.fleet)?;
    let backup = back_up_to(&site.fleet, "backups")?;
    let status = &site.fleet.json(&["get", "backup", &backup])?["status"];
    ensure!(status["phase"] == "Ready" && status["read_whole"].is_null(), "{status}");
    for copy in
        [&format!("restore web --backup {backup} --as copy"), "clone web copy", "clone web copy --linked"]
    {
        site.ok(&format!("vm {copy} --start --wait"))?;
        ensure!(site.resumed_at("copy", 2)? > written);
        site.ok("vm delete copy --wait")?;
    }
    Ok(())
}

/// Then the disk is scattered by discards, as under release 0.5, so that it outgrows its volume.
#[test]
fn a_guest_trims_and_rewrites_its_disk() -> anyhow::Result<()> {
    let (site, host) = (Site::start(&HOSTS[..1])?, HOSTS[0]);
    site.create_pool("", 1)?;
    site.fleet.create_guest(
        "web",
        "image=disk,format=qcow2,pool=san",
        "",
        &["--disk", "pool=san,size=16"],
    )?;
    site.resumed_at("web", 1)?;
    let volume = format!("/dev/dunlin_*/{}.vdb.qcow2", site.fleet.vm("web")?.metadata.uid.0.simple());
    let size = || host.sh(&format!("lvs --noheadings -o size {volume}"));
    let put = "put() { dd if=/dev/zero of=/dev/vdb bs=$1 seek=$2 count=$3 oflag=direct; }";
    let (before, mixed) = (size()?, "for i in $(seq 0 15); do put 512k $i 1 && put 512k $((16+i)) 1; done");
    let rewrite = "for i in 1 2 3; do blkdiscard -l 8388608 /dev/vdb && put 1M 0 16 || exit; done";
    console(
        &site.fleet,
        "web",
        &format!("sh {put}; {mixed}; {rewrite}; echo wrote-$((40+2))"),
        "wrote-42",
        LIMIT,
    )?;
    assert_eq!(size()?, before);
    ensure!(!site.ok("event list")?.contains("no space"));

    site.ok("vm destroy web --wait")?;
    let writes =
        r#"for i in $(seq 0 127); do echo "write $((i*64))k 64k"; echo "write $((8192+i*64))k 64k"; done"#;
    host.sh(&format!("{{ echo 'discard 0 16M'; {writes}; echo 'discard 0 8M'; }} | qemu-io -t none -f qcow2 {volume} >/dev/null"))?;
    site.ok("vm start web --wait")?;
    site.resumed_at("web", 2)?;
    console(
        &site.fleet,
        "web",
        &format!("sh {put}; put 1M 0 16 && echo wrote-$((40+3))"),
        "wrote-43",
        LIMIT,
    )?;
    assert_ne!(size()?, before);
    Ok(())
}

/// The host's daemons stay stopped after its thaw, so nothing but the reservation keeps the old guest from the disk.
#[test]
fn a_frozen_host_writes_nothing_after_its_thaw() -> anyhow::Result<()> {
    let (site, [frozen, other]) = (Site::with_guest(&["--ha"])?, HOSTS);
    site.until_shown("ha forecast -o yaml", "bound_s")?;
    // It freezes in the midst of a change of the metadata.
    frozen.before_lvm(
        "[ $1 != lvextend ] || { touch /tmp/locked; until [ -e /tmp/thawed ]; do sleep 1; done; }",
    )?;
    site.ok("snapshot create web never")?;
    frozen.until("[ -e /tmp/locked ]")?;
    frozen.sh("kill -STOP $(cat /tmp/*.pid)")?;
    frozen.signal(Signal::STOP)?;
    let found = site.resumed_at("web", 2)?;
    site.ok("vm destroy web --wait")?;
    site.ok("vm create next --mem-mib 32 --disk pool=san,size=8 --start --wait")?;
    let disk = format!("/dev/dunlin_*/{}.vda.qcow2", site.fleet.vm("web")?.metadata.uid.0.simple());
    let digest = || other.sh(&format!("head -c 8000000 {disk} >/tmp/disk; md5sum /tmp/disk"));
    let before = (digest()?, other.sh("lvs")?);

    frozen.signal(Signal::CONT)?;
    frozen.until("dmesg | grep -q 'reservation conflict'")?;
    frozen.sh("touch /tmp/thawed")?;
    frozen.until("! ps | grep -q '[l]vextend'")?;
    assert_eq!((digest()?, other.sh("lvs")?), before);
    let acknowledged: u64 = frozen
        .sh("cat $(find /tmp/data -name '*.log') | awk '/^tick / { n = $2 } END { print n }'")?
        .parse()?;
    ensure!(acknowledged < found, "record {acknowledged} was acknowledged, and the disk had {found}");

    frozen.sh("kill -CONT $(cat /tmp/*.pid)")?;
    other.until("sg_persist -nk /dev/sda | grep -q ' 4 registered'")?;
    frozen.sh("! pidof qemu-system-x86_64")?;
    assert_eq!(digest()?, before.0);
    site.ok("host cordon host-2")?;
    site.ok("vm start web --wait")?;
    ensure!(site.resumed_at("web", 3)? > found);
    Ok(())
}

/// The host stays up, and its guest hangs in writes that are queued for as long as it has no path.
#[test]
fn a_vm_leaves_a_host_that_has_lost_all_paths() -> anyhow::Result<()> {
    let (site, [cut_off, other]) = (Site::with_guest(&["--ha"])?, HOSTS);
    site.until_shown("ha forecast -o yaml", "bound_s")?;
    let paths =
        |state: &str| format!("for path in /sys/block/sd?; do echo {state} >$path/device/state; done");
    cut_off.sh(&format!(
        "sed -i 's/no_path_retry 12/no_path_retry queue/' /etc/multipath.conf; multipathd reconfigure
         until dmsetup table {WWID} | grep -q queue_if_no_path && multipathd show daemon | grep -q idle; do sleep 1; done; {}",
        paths("offline")
    ))?;
    let written = last(&site.fleet)?;
    ensure!(site.resumed_at("web", 2)? >= written);
    ensure!(site.ok("event list")?.contains("HostPreempted"));
    site.ok("vm destroy web --wait")?;
    let disk = format!("/dev/dunlin_*/{}.vda.qcow2", site.fleet.vm("web")?.metadata.uid.0.simple());
    let digest = || other.sh(&format!("head -c 8000000 {disk} >/tmp/disk; md5sum /tmp/disk"));
    let before = digest()?;

    cut_off.sh(&paths("running"))?;
    other.until("sg_persist -nk /dev/sda | grep -q ' 4 registered'")?;
    cut_off.until("dmesg | grep -q 'reservation conflict' && ! pidof qemu-system-x86_64")?;
    assert_eq!(digest()?, before);
    site.ok("host cordon host-2")?;
    site.await_pool(2)?;
    site.ok("vm start web --wait")?;
    site.resumed_at("web", 3).map(drop)
}

#[test]
fn a_lun_is_refused_wiped_and_adopted_while_agents_are_killed() -> anyhow::Result<()> {
    let [first, second] = HOSTS;
    let site = Site::start(&[first])?;
    first.sh(&format!("mkswap /dev/mapper/{WWID}"))?;
    refused(&site, "3600a", &format!("this host has {WWID}"))?;
    refused(&site, WWID, "it holds data (swap)")?;
    let kill = "[ $1 = pvs ] || ! mkdir /tmp/killed/$1 2>/dev/null || kill -9 $PPID";
    first.sh("mkdir /tmp/killed")?;
    first.before_lvm(kill)?;
    site.create_pool("--wipe", 1)?;
    ensure!(
        first.sh("ls /tmp/killed | xargs; rmdir /tmp/killed/*")? == "lvchange lvcreate vgchange vgcreate"
    );
    site.fleet.create_guest("web", "image=disk,format=qcow2,pool=san", "", &[])?;
    site.resumed_at("web", 1)?;
    site.ok("snapshot create web kept --wait")?;
    ensure!(first.sh("ls /tmp/killed | xargs")? == "lvchange lvcreate lvextend lvremove lvrename");
    ensure!(first.sh("lvs --noheadings | wc -l")? == "3", "a draft is left");
    writes_on(&site)?;
    let written = last(&site.fleet)?;
    site.ok("vm destroy web --wait")?;
    first.before_lvm("")?;
    site.ok("template create site --vm web")?;
    first.until("grep -aq template.json /dev/dunlin_*/documents")?;

    let next = Site::start(&[second])?;
    refused(&next, WWID, "belongs to another cluster")?;
    next.create_pool("--adopt", 1)?;
    site.until_shown("doctor", "another pool has taken it over")?;
    next.ok("pool recover san --wait")?;
    next.ok("vm start web --wait")?;
    ensure!(next.resumed_at("web", 2)? > written);
    next.ok("vm delete web --wait")?;
    next.ok("vm create copy --template site --start --wait")?;
    ensure!(next.resumed_at("copy", 2)? > written);
    next.ok("vm delete copy --wait")?;
    next.ok("template delete site")?;
    second.until(IS_EMPTY)?;
    next.until_shown("pool delete san", "pool san deleted")?;
    second.until("! ls /dev/mapper/dunlin* && sg_persist -nk /dev/sda | grep -q 'NO registered'")?;
    site.ok("pool adopt san --wait")?;
    site.await_pool(1)?;
    site.ok("vm create back --mem-mib 32 --disk pool=san,size=8 --start --wait").map(drop)
}

/// The other cluster runs the VM meanwhile, so the first guest's memory is outdated. Its disk is linked, and needs its image back too.
#[test]
fn a_guest_stays_cut_off_when_its_lun_comes_back() -> anyhow::Result<()> {
    let [first, second] = HOSTS;
    let site = Site::start(&[first])?;
    site.create_pool("", 1)?;
    site.fleet.create_guest("web", "image=disk,format=qcow2,pool=san,linked", "", &[])?;
    site.resumed_at("web", 1)?;
    let next = Site::start(&[second])?;
    next.create_pool("--adopt", 1)?;
    site.until_shown("doctor", "power those off")?;
    first.sh("dmsetup table | grep 'vda.*: 0 [0-9]* error'")?;
    let halted_at = last(&site.fleet)?;
    next.ok("pool recover san --wait")?;
    next.ok("vm start web --wait")?;
    next.resumed_at("web", 2)?;
    let written = last(&next.fleet)?;
    next.ok("vm destroy web --wait")?;
    ensure!(
        site.ok("pool adopt san --wait").is_err_and(|error| format!("{error:#}").contains("power those off"))
    );
    ensure!(last(&site.fleet)? == halted_at, "the old guest has written again");
    site.ok("vm destroy web --wait")?;
    site.await_pool(1)?;
    site.ok("vm start web --wait")?;
    ensure!(site.resumed_at("web", 3)? > written);
    Ok(())
}

/// The first host's agent is stopped, so only the reservation keeps its guest out. The second host has one path.
#[test]
fn a_lun_stays_reserved_while_it_is_adopted_and_forgotten() -> anyhow::Result<()> {
    let [first, second] = HOSTS;
    let site = Site::start(&[first])?;
    site.create_pool("", 1)?;
    site.fleet.create_guest("web", "image=disk,format=qcow2,pool=san", "", &[])?;
    site.resumed_at("web", 1)?;
    first.sh("kill -STOP $(cat /tmp/*.pid)")?;
    second.sh(&format!(
        r#"echo 1 >/sys/block/sdb/device/delete; until ! multipath -l {WWID} | grep -q sdb; do sleep 1; done
        cat >/tmp/sg_persist <<END
#!/bin/sh
$(command -v sg_persist) "\$@" || exit
$(command -v sg_persist) -nr /dev/sda | grep -o 'NO reservation\|all registrants' >>/tmp/reservations || true
END
        chmod +x /tmp/sg_persist"#
    ))?;
    let next = Site::start(&[second])?;
    next.create_pool("--adopt", 1)?;
    next.ok("pool forget san")?;
    second.until("! ls /dev/mapper/dunlin*")?;
    assert_eq!(second.sh("sort -u /tmp/reservations")?, "all registrants");
    let rewrite = "dd if=/dev/sda of=/dev/sda bs=4096 skip=400000 seek=400000 count=1 oflag=direct";
    first.sh(&format!("! {rewrite} && ! {rewrite} && dmesg | grep -q 'reservation conflict'"))?;
    second.sh("sg_persist -no -I -S 1 /dev/sda && sg_persist -no -C -K 1 /dev/sda")?;
    first.until(rewrite)
}

#[test]
fn a_lun_without_reservations_is_not_adopted_while_guests_run() -> anyhow::Result<()> {
    let [first, second] = HOSTS;
    let site = Site::start(&[first])?;
    site.create_pool("", 1)?;
    first.sh("vgchange --deltag dunlin.reservations=true --addtag dunlin.reservations=false")?;
    site.fleet.create_guest("web", "image=disk,format=qcow2,pool=san", "", &[])?;
    site.resumed_at("web", 1)?;
    first.until(
        "dd if=$(ls /dev/dunlin_*/leases) iflag=direct bs=4096 skip=4 count=1 | tr -d '\\0' | grep -q .",
    )?;
    let next = Site::start(&[second])?;
    next.ok(&format!("pool create san --san {WWID} --adopt"))?;
    next.until_shown("doctor", "another cluster still runs guests on it")?;
    writes_on(&site)?;
    let written = last(&site.fleet)?;
    site.ok("vm destroy web --wait")?;
    next.await_pool(1)?;
    next.ok("pool recover san --wait")?;
    next.ok("vm start web --wait")?;
    ensure!(next.resumed_at("web", 2)? > written);
    Ok(())
}

/// The volume group is made larger than the device, as it is when only another host has rescanned a LUN that has grown.
#[test]
fn a_host_that_sees_a_smaller_lun_keeps_its_guest() -> anyhow::Result<()> {
    let (site, host) = (Site::start(&HOSTS[..1])?, HOSTS[0]);
    site.create_pool("", 1)?;
    site.fleet.create_guest("web", "image=disk,format=qcow2,pool=san", "", &[])?;
    site.resumed_at("web", 1)?;
    host.sh(&format!("pvresize --yes --setphysicalvolumesize 4G /dev/mapper/{WWID}"))?;
    site.until_shown("vm set web --disk-size vda=3G --wait", "multipathd resize map")?;
    writes_on(&site)?;
    site.ok("vm destroy web --wait")?;
    site.ok("vm start web --wait")?;
    site.resumed_at("web", 2).map(drop)
}

fn refused(site: &Site, wwid: &str, why: &str) -> anyhow::Result<()> {
    let created = site.fleet.run(&["pool", "create", "san", "--san", wwid, "--wait"])?;
    ensure!(created.status != 0 && created.stderr.contains(why), "{}", created.stderr);
    site.until_shown("doctor", why)?;
    site.ok("pool delete san").map(drop)
}
