//! Imports chains of snapshots, thin disks, disks on the network and backups in a pipe, and refuses disks that cannot be complete.

use std::fs;

use anyhow::ensure;
use dunlin_tests::{Fleet, vzdump};

use super::files::{has_the_disk, import, start};
use super::shell;

/// Writes `NAME.vmx` for a VM with this disk.
fn vmx(fleet: &Fleet, name: &str, disk: &str) -> anyhow::Result<()> {
    let text = format!("memSize = \"64\"\nsata0:0.present = \"TRUE\"\nsata0:0.fileName = \"{disk}\"\n");
    Ok(fs::write(fleet.scratch().join(format!("{name}.vmx")), text)?)
}

fn imports(fleet: &Fleet, words: &[&str]) -> anyhow::Result<()> {
    let (status, _, stderr) = import(fleet, words)?;
    ensure!(status == 0, "{words:?}: {stderr}");
    Ok(())
}

/// Runs a script in the folder of the files, with the command `dunlin` and the programs in `bin`.
fn script(fleet: &Fleet, lines: &str) -> anyhow::Result<()> {
    let command = fleet.command(&[])?;
    let set = command
        .get_envs()
        .filter_map(|(name, value)| Some(format!("{}={} ", name.display(), value?.display())));
    let (variables, program) = (set.collect::<String>(), command.get_program().display());
    shell(
        fleet.scratch(),
        &format!("PATH=$PWD/bin:$PATH; dunlin() {{ {variables}{program} \"$@\"; }}\n{lines}"),
    )
}

/// Writes `dump.vma`, with `disk.raw` as both disks.
fn write_backup(fleet: &Fleet) -> anyhow::Result<()> {
    let configuration = "memory: 64\nname: dump\nsata0: a:b\nsata1: a:c\n#qmdump#map:sata0:drive-sata0:a:raw:\n#qmdump#map:sata1:drive-sata1:a:raw:\n";
    let disk = fs::read(fleet.scratch().join("disk.raw"))?;
    let backup = vzdump::backup(configuration, &[("drive-sata1", &disk), ("drive-sata0", &disk)]);
    Ok(fs::write(fleet.scratch().join("dump.vma"), backup)?)
}

/// A flat disk with two snapshots, the second in several files. `disk.raw` gets the same writes.
const CHAIN: &str = "qemu-img convert -O vmdk -o subformat=monolithicFlat disk.raw base.vmdk
    write() { qemu-io -c \"write -P $2\" $1; qemu-io -f raw -c \"write -P $2\" disk.raw; }
    qemu-img create -f vmdk -F vmdk -b base.vmdk one.vmdk; write one.vmdk '1 512k 2M'
    qemu-img create -f vmdk -o subformat=twoGbMaxExtentSparse -F vmdk -b one.vmdk Büro.vmdk; write Büro.vmdk '0 1000k 100k'";

#[test]
fn a_chain_and_a_pipe_give_their_data() -> anyhow::Result<()> {
    let (fleet, share) = start()?;
    // As Workstation on Windows writes a linked clone.
    let from_windows = r"sed 's/one.vmdk/C:\\VMs\\One.vmdk/' Büro.vmdk | iconv -f utf-8 -t cp1252 >top.vmdk";
    shell(fleet.scratch(), &format!("{CHAIN}\n{from_windows}"))?;
    vmx(&fleet, "web", "top.vmdk")?;
    imports(&fleet, &["web.vmx"])?;
    write_backup(&fleet)?;
    script(&fleet, "zstd -1 <dump.vma | TMPDIR=/nonexistent dunlin vm import -")?;
    ["web-sda", "dump-sda", "dump-sdb"].iter().try_for_each(|volume| has_the_disk(&fleet, &share, volume))
}

mod long {
    use super::super::files::folder_of;
    use super::*;

    /// ESXi's `-delta.vmdk` for a disk of 8 MiB, which fills its second sector with sevens.
    fn esx_delta() -> Vec<u8> {
        let part = |numbers: &[u32], sectors: usize| {
            let mut bytes: Vec<u8> = numbers.iter().flat_map(|number| number.to_le_bytes()).collect();
            bytes.resize(512 * sectors, 0);
            bytes
        };
        let header = part(&[u32::from_le_bytes(*b"COWD"), 1, 3, 16_384, 1, 4, 4, 38], 4);
        [header, part(&[5], 1), part(&[0, 37], 32), vec![7; 512]].concat()
    }

    /// Writes `esx.vmdk`, which puts that upon the chain.
    const ESX: &str = r#"printf '# Disk DescriptorFile\nCID=1\nparent%s\nparentFileNameHint="/vmfs/volumes/a/b/Büro.vmdk"\n' $(grep -a ^CID Büro.vmdk) >esx.vmdk
        echo 'RW 16384 VMFSSPARSE "esx-delta.vmdk"' >>esx.vmdk; qemu-io -f raw -c 'write -P 7 512 512' disk.raw"#;

    #[test]
    fn chains_are_followed_in_archives_and_storages() -> anyhow::Result<()> {
        let (fleet, share) = start()?;
        fs::write(fleet.scratch().join("esx-delta.vmdk"), esx_delta())?;
        vmx(&fleet, "esx", "esx.vmdk")?;
        let clone = r"mkdir -p nas/images/9 nas/images/100; qemu-img convert -O qcow2 base.vmdk nas/images/9/base.qcow2
            qemu-img convert -O qcow2 -F qcow2 -B ../9/base.qcow2 disk.raw nas/images/100/own.qcow2
            printf 'memory: 64\nsata0: nas:9/base.qcow2/100/own.qcow2\n' >clone.conf";
        script(
            &fleet,
            &format!("{CHAIN}\n{ESX}\n{clone}\ntar -c esx.vmx *.vmdk | dunlin vm import - --name tar"),
        )?;
        imports(&fleet, &["esx.vmx", "clone.conf"])?;
        ["esx-sda", "tar-sda", "clone-sda"].iter().try_for_each(|volume| has_the_disk(&fleet, &share, volume))
    }

    /// NBD stands in for Ceph: QEMU gets the name of either as `pvesm` prints it.
    #[test]
    fn a_disk_on_the_network_is_read_once_its_vm_is_off() -> anyhow::Result<()> {
        let (fleet, share) = start()?;
        let lines = r#"qemu-nbd --fork --pid-file pid -trf raw -k $PWD/socket disk.raw; trap 'kill $(cat pid)' EXIT
            mkdir bin; prints() { printf '#!/bin/sh\necho "%s"\n' "$2" >bin/$1; chmod +x bin/$1; }
            printf 'memory: 64\nsata0: ceph:vm-100-disk-0,size=8M\n' >web.conf; prints pvesm nbd:unix:$PWD/socket
            dunlin vm import web.conf 2>&1 | grep -e --trust
            prints qm 'status: running'; dunlin vm import web.conf --trust 2>&1 | grep 'qm shutdown 100'
            prints qm 'status: stopped'; dunlin vm import web.conf --trust"#;
        script(&fleet, lines)?;
        has_the_disk(&fleet, &share, "web-sda")
    }

    /// The raw disk would take an hour if its holes were read.
    #[test]
    fn holes_are_neither_read_nor_sent() -> anyhow::Result<()> {
        let (fleet, share) = start()?;
        let lines = r"cp disk.raw data; truncate -s 20G disk.raw; cat data >>disk.raw
            qemu-img convert -O qcow2 -o preallocation=metadata disk.raw thin.qcow2; truncate -s 2T disk.raw
            printf 'memory: 64\nsata0: a:1/disk.raw,size=2T\nsata1: a:1/thin.qcow2\n' >web.conf; dunlin vm import web.conf";
        script(&fleet, lines)?;
        for volume in ["web-sda", "web-sdb"] {
            has_the_disk(&fleet, &share, volume)?;
            ensure!(folder_of(&fleet, &share, volume)?.join("volume.qcow2").metadata()?.len() < 8 << 20);
        }
        Ok(())
    }

    #[test]
    fn a_pipe_that_breaks_leaves_nothing_in_the_way() -> anyhow::Result<()> {
        let (fleet, share) = start()?;
        write_backup(&fleet)?;
        script(&fleet, "head -c 3M dump.vma | dunlin vm import - 2>&1 | grep truncated")?;
        ensure!(fleet.json(&["volume", "list"])?["items"][0].is_null());

        // What a command leaves that is killed.
        let spec = serde_json::json!({"pool": "share", "size_mib": 8, "upload": {"size_bytes": 0, "format": "qcow2"}});
        let volume = serde_json::json!({"kind": "Volume", "metadata": {"name": "dump-sda", "labels": {"importing": "dump"}}, "spec": spec});
        fleet.run_with_input(&["apply", "-f", "-"], &volume.to_string())?.ok()?;
        script(&fleet, "gzip -1 <dump.vma | dunlin vm import /dev/stdin")?;
        has_the_disk(&fleet, &share, "dump-sda")
    }

    #[test]
    fn a_disk_that_cannot_be_complete_is_refused() -> anyhow::Result<()> {
        let (fleet, _) = start()?;
        fs::write(fleet.scratch().join("esx-delta.vmdk"), esx_delta())?;
        vmx(&fleet, "web", "esx.vmdk")?;
        shell(fleet.scratch(), &format!("{CHAIN}\n{ESX}"))?;
        for (change, cause) in [
            ("mkdir web.vmx.lck", "is in use"),
            ("touch web-1a2b3c4d.vswp", "is in use"),
            (
                "qemu-nbd --fork --pid-file pid -k $PWD/socket Büro.vmdk; trap 'kill $(cat pid)' EXIT",
                "is in use",
            ),
            ("sed -i '2a ddb.iofilters = \"vmwarevmcrypt\"' base.vmdk", "is encrypted"),
            ("sed -i 's/^CID=.*/CID=5/' base.vmdk", "has changed since"),
            ("truncate -s -1M base-flat.vmdk", "truncated"),
            ("truncate -s -1k one.vmdk", "truncated"),
            ("truncate -s -1k Büro-s001.vmdk", "truncated"),
            ("truncate -s -512 esx-delta.vmdk", "truncated"),
            (r"printf 'memory: 64\nsata0: a:1/base-flat.vmdk,format=raw,size=9M' >web.vmx", "truncated"),
            ("rm one.vmdk; sed -i 's,one.vmdk,../&,' Büro.vmdk", "which was not found next to it"),
            ("rm base-flat.vmdk; sed -i 's,base-flat,../&,' base.vmdk", "not a readable file"),
            ("sed -i s/one.vmdk/esx.vmdk/ Büro.vmdk", "which was not found next to it"),
        ] {
            let refused = format!(
                "status=0; dunlin vm import web.vmx 2>log || status=$?; cat log; test $status = 2; grep '{cause}' log"
            );
            script(&fleet, &format!("rm -rf copy; mkdir copy; cp *.vm* copy; cd copy; {change}\n{refused}"))?;
        }
        ensure!(fleet.json(&["volume", "list"])?["items"][0].is_null());
        Ok(())
    }
}
