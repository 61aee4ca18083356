//! Runs commands in guests and in network namespaces, and makes the containers that stand for fast guests.

use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use anyhow::{Context as _, ensure};

use crate::fleet::BOOT_LIMIT;
use crate::{Background, Fleet, console, eventually};

/// Runs a script of this machine in the network namespace of a process, and returns its output.
pub fn beside(pid: impl Into<i64>, script: &str) -> anyhow::Result<String> {
    let output = command_beside(pid, script).output()?;
    let stdout = String::from_utf8(output.stdout)?;
    ensure!(output.status.success(), "{script}: {stdout}{}", String::from_utf8_lossy(&output.stderr));
    Ok(stdout)
}

/// The command itself, for those who need the process.
pub fn command_beside(pid: impl Into<i64>, script: &str) -> Command {
    let mut command = Command::new("nsenter");
    command.args(["--net", "--target", &pid.into().to_string(), "sh", "-ec", script]);
    command
}

impl Fleet {
    /// Runs a command whose words contain no spaces, and that must succeed.
    pub fn line(&self, line: &str) -> anyhow::Result<String> {
        self.ok(&line.split_whitespace().collect::<Vec<_>>())
    }

    /// Runs a script in the namespace of a host.
    pub fn on_host(&self, host: &str, script: &str) -> anyhow::Result<String> {
        beside(self.agent(host)?.pid, script)
    }

    /// Runs a script in the test guest, where it must succeed.
    pub fn in_guest(&self, vm: &str, script: &str) -> anyhow::Result<()> {
        let status = console::ask(self, vm, &format!("sh {script}"), "sh-exit ", BOOT_LIMIT)
            .with_context(|| script.to_owned())?;
        ensure!(status.ends_with("sh-exit 0"), "{vm}: {script}: {status}");
        Ok(())
    }

    /// Repeats a script in the test guest until it succeeds.
    pub fn until_in_guest(&self, vm: &str, script: &str) -> anyhow::Result<()> {
        self.in_guest(vm, &format!("until {script}; do sleep 0.2; done"))
    }

    /// Waits until the test guest has got the address of its port by DHCP.
    pub fn wait_address(&self, vm: &str) -> anyhow::Result<()> {
        self.wait_output(vm, "\ntick ")?;
        let ip = self.ok(&["vm", "ip", "-4", vm])?;
        self.until_in_guest(
            vm,
            &format!("[ -s /etc/resolv.conf ] && ip address | grep -qF 'inet {}/'", ip.trim()),
        )
    }

    /// Waits until a guest has printed this on its console.
    pub fn wait_output(&self, vm: &str, text: &str) -> anyhow::Result<()> {
        eventually(&format!("{text:?} from {vm}"), BOOT_LIMIT, || {
            let log = self.ok(&["vm", "logs", vm]).map_err(|e| format!("{e:#}"))?;
            if log.contains(text) { Ok(()) } else { Err(log) }
        })
    }

    /// Imports the image `rootfs`: busybox, which gets an address by DHCP.
    pub fn import_container(&self) -> anyhow::Result<()> {
        let root = self.scratch().join("rootfs");
        ["bin", "sbin", "proc", "dev", "sys", "etc"]
            .iter()
            .try_for_each(|folder| std::fs::create_dir_all(root.join(folder)))?;
        std::fs::copy("/bin/busybox", root.join("bin/busybox"))?;
        let init = "#!/bin/busybox sh\n/bin/busybox --install -s /bin\nudhcpc -fq -T 1 -t 99 -s /dhcp\necho configured\nexec sleep 99999\n";
        for (file, script) in [("sbin/init", init), ("dhcp", include_str!("../guest/dhcp"))] {
            std::fs::write(root.join(file), script)?;
            std::fs::set_permissions(root.join(file), std::fs::Permissions::from_mode(0o755))?;
        }
        let image = self.scratch().join("rootfs.raw");
        ensure!(
            Command::new("mkfs.ext4").arg("-qd").args([&root, &image]).arg("8M").output()?.status.success(),
            "mkfs.ext4 has failed"
        );
        self.ok(&["image", "import", "rootfs", &image.to_string_lossy()]).map(drop)
    }

    /// Starts a container of that image, and returns a process in it once it has its address.
    pub fn start_container(&self, name: &str, options: &str) -> anyhow::Result<u32> {
        self.line(&format!("vm create {name} --driver lxc --mem-mib 32 --disk image=rootfs,format=raw --start --wait {options}"))?;
        self.wait_output(name, "configured")?;
        let monitor = self.vm(name)?.status.pid.context("no process")?;
        let children = std::fs::read_to_string(format!("/proc/{monitor}/task/{monitor}/children"))?;
        Ok(children.split_whitespace().next().map_or(Ok(monitor), str::parse)?)
    }

    /// The address with this last number on the hosts' LAN.
    pub fn lan_address(&self, number: u8) -> anyhow::Result<String> {
        let host = self.json(&["host", "show", "host-1"])?;
        let (subnet, _) = host["status"]["capabilities"]["address"]
            .as_str()
            .and_then(|own| own.rsplit_once('.'))
            .context("no address")?;
        Ok(format!("{subnet}.{number}"))
    }

    /// The bridge of that LAN on this machine.
    pub fn lan_bridge(&self) -> anyhow::Result<String> {
        let listing =
            beside(std::process::id(), &format!("ip -brief address show to {}/24", self.lan_address(0)?))?;
        Ok(listing.split_whitespace().next().context("the hosts have no bridge")?.to_owned())
    }

    /// Another machine on that LAN: a process in a network namespace of its own, with its pid.
    pub fn start_neighbour(&self) -> anyhow::Result<(Background, u32)> {
        let file = self.scratch().join("neighbour");
        let holder = Background::start(
            Command::new("unshare")
                .args(["--net", "sh", "-c", "echo $$ >$0; echo ready; read -r end"])
                .arg(&file),
        )?;
        holder.wait_for("ready", BOOT_LIMIT)?;
        let pid = std::fs::read_to_string(file)?.trim().parse()?;
        beside(
            std::process::id(),
            &format!(
                "ip link add lan{pid} up master {} type veth peer name eth0 netns {pid}",
                self.lan_bridge()?
            ),
        )?;
        beside(pid, &format!("ip link set eth0 up; ip address add {}/24 dev eth0", self.lan_address(250)?))?;
        Ok((holder, pid))
    }

    /// Sets a floating range of one address, and returns that.
    pub fn set_floating_range(&self) -> anyhow::Result<String> {
        let address = self.lan_address(200)?;
        self.line(&format!("cluster set --floating-range {address}-{address}"))?;
        Ok(address)
    }
}
