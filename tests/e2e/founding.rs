//! Tests `dunlin init` and `dunlin join`, without systemd. The machines are folders and addresses in one network namespace of the test.
//! `tests/package/cluster` does the same with the packages.

mod mistakes;

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, ensure};
use dunlin_tests::network::command_beside;
use dunlin_tests::{eventually, fleet, process};

use crate::site::LIMIT;

/// `on N ...` runs a command with the contexts of machine N. `set_up N COMMAND ...` runs `init` or `join` there; `host` does so for a host.
/// `here N ...` runs `leave` or `set-address` there.
const FUNCTIONS: &str = r#"
on() { n=$1; shift; DUNLIN_CONFIG=$ROOT/$n/contexts.yaml "$DUNLIN" "$@"; }
set_up() { n=$1 verb=$2; shift 2; on $n $verb --no-systemd --root $ROOT/$n --address 10.0.0.$n --port 7${n}00 "$@"; }
host() { set_up "$@" --name m$1 -- --driver test --no-managed-networks; }
here() { n=$1; shift; on $n "$@" --root $ROOT/$n; }
exec 2>&1
"#;

struct Machines {
    root: tempfile::TempDir,
    /// Holds the namespace until its standard input is closed.
    holder: Child,
}

impl Machines {
    fn new() -> anyhow::Result<Self> {
        let script = "ip link set lo up; for n in 1 2 3 4 5; do ip address add 10.0.0.$n dev lo; done; echo up; exec cat";
        let mut command = Command::new("unshare");
        command.args(["--net", "sh", "-ec", script]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut holder = command.spawn()?;
        let line = BufReader::new(holder.stdout.take().context("no pipe")?).lines().next();
        ensure!(line.is_some(), "no network namespace: this test needs root");
        Ok(Self { root: tempfile::Builder::new().prefix("dl").tempdir()?, holder })
    }

    /// Runs a script, which must end with this status and print all of these texts.
    fn check(&self, script: &str, status: i32, texts: &[&str]) -> anyhow::Result<String> {
        let mut command = command_beside(self.holder.id(), &format!("{FUNCTIONS}{script}"));
        command.env("DUNLIN", fleet::binary()?).env("ROOT", self.root.path()).current_dir(self.root.path());
        let output = command.env_remove("DUNLIN_TOKEN").env_remove("DUNLIN_ENDPOINT").output()?;
        let stdout = String::from_utf8(output.stdout)?;
        let is_expected =
            output.status.code() == Some(status) && texts.iter().all(|text| stdout.contains(text));
        ensure!(is_expected, "{script}: expected {status} and {texts:?}, but {}: {stdout}", output.status);
        Ok(stdout)
    }

    /// Repeats a script until it succeeds and prints all of these texts.
    fn await_output(&self, script: &str, texts: &[&str]) -> anyhow::Result<()> {
        eventually(script, LIMIT, || self.check(script, 0, texts).map(drop).map_err(|e| e.to_string()))
    }

    fn daemons(&self, machine: &str) -> Vec<process::Process> {
        process::below(&self.root.path().join(machine))
    }

    fn lose(&self, machine: &str) -> anyhow::Result<()> {
        let daemons = self.daemons(machine);
        ensure!(!daemons.is_empty(), "nothing runs on machine {machine}");
        daemons.iter().try_for_each(process::Process::kill)
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        process::below(self.root.path()).iter().for_each(|daemon| drop(daemon.kill()));
        let _ = self.holder.wait();
    }
}

#[test]
fn init_ends_with_a_way_to_log_in() -> anyhow::Result<()> {
    let all = Machines::new()?;
    let log_in =
        |file: &str| format!("echo planted-password | on 5 login ada --force --link $(grep /welcome {file})");
    all.check("set_up 1 init --no-host | tee first.txt", 0, &["the portal is at https://10.0.0.1:7100"])?;
    all.check("set_up 1 init --no-host -o json", 0, &["/welcome#token="])?;
    all.check(&format!("{}; on 5 whoami", log_in("first.txt")), 0, &["admin in the whole cluster"])?;
    all.check("set_up 1 init --no-host", 0, &["dunlin user link NAME"])?;

    // A script that creates its own admin finds all names free, and leaves no link that works.
    all.check("set_up 2 init --no-host >second.txt; echo planted-password | on 2 user create admin", 0, &[])?;
    all.check("on 2 binding create admins --role admin --user admin", 0, &[])?;
    all.check(&log_in("second.txt"), 4, &["already has an admin"]).map(drop)
}

#[test]
fn three_machines_become_a_cluster_that_outlives_the_first() -> anyhow::Result<()> {
    let all = Machines::new()?;
    all.check("set_up 1 init --check -- --qemu-program /no/qemu", 17, &["apt install qemu-system-x86"])?;
    all.check("host 1 init --check; test ! -e 1", 0, &["10.0.0.1:7100 is free"])?;
    let firewalld = r#"mkdir bin; echo '[ $1 = --state ]' | sed '1i #!/bin/sh' >bin/firewall-cmd; chmod +x bin/*; PATH=$PWD/bin:$PATH"#;
    all.check(
        &format!("{firewalld}; host 1 init --check"),
        0,
        &["firewall-cmd --permanent --add-port=7100/tcp"],
    )?;
    all.check("host 1 init", 0, &["as controller 1 and host m1", "dunlin token create --for both"])?;

    // This host, like the context on machine 1, knows only the first controller.
    all.check("on 1 token create --for host | fold -w 40 >host.txt", 0, &[])?;
    all.check("set_up 4 join --name m1 -- --driver test <host.txt", 4, &["pass --name"])?;
    all.check("host 4 join $(cat host.txt)", 0, &["as host m4"])?;
    all.check("host 4 join --token-file host.txt", 0, &["keeps its options", "as host m4"])?;

    // A join whose controller cannot start is continued with the same token.
    all.check(
        "on 1 token create --for both >both.txt; mkdir -p 2/var/lib/dunlin; touch 2/var/lib/dunlin/raft",
        0,
        &[],
    )?;
    all.check("host 2 join <both.txt", 1, &["ended"])?;
    all.check("rm 2/var/lib/dunlin/raft; host 2 join - <both.txt", 0, &["as controller 2 and host m2"])?;
    all.check("on 2 doctor; ! grep -rF $(cut -d . -f 2 both.txt) 1 2", 0, &["two voters"])?;
    refusals(&all)?;
    all.check(
        "set_up 3 join $(on 1 token create --for controller)",
        0,
        &["as controller 3\n", "loss of any 1"],
    )?;
    all.check(
        "host 1 init; on 1 controller list; on 1 context show",
        0,
        &["3   voter", "10.0.0.3:7300\nidentity"],
    )?;

    eventually("the host knows the third controller", LIMIT, || {
        all.check("cat 4/var/lib/dunlin-agent/identity.json", 0, &["10.0.0.3:7300"])
            .map_err(|e| e.to_string())
    })?;
    all.lose("1")?;
    all.check(
        "on 1 host cordon m1; on 1 host cordon m2; on 1 vm create web --driver test --start --wait",
        0,
        &[],
    )?;
    all.check("on 3 vm list", 0, &["Running", "m4"]).map(drop)
}

#[test]
fn a_removed_machine_is_no_admin() -> anyhow::Result<()> {
    let all = Machines::new()?;
    all.check("host 1 init; host 2 join $(on 1 token create --for both)", 0, &[])?;
    all.check("on 1 host remove m2; on 2 whoami", 0, &["admin/m2"])?;
    all.check(
        "on 1 controller remove 2",
        0,
        &["admin/m2, the admin identity on its machine", "dunlin ca rotate"],
    )?;
    all.lose("2")?;
    all.check("on 2 user create late --no-password", 7, &[])?;

    // It joins anew with the context that it had, and then removes the only other admin, and itself.
    all.check(
        "rm -r 2/var 2/etc; host 2 join $(on 1 token create --for both); on 2 whoami",
        0,
        &["admin/m2"],
    )?;
    all.check("on 2 ca revoke admin/m1; on 2 controller remove 3", 0, &["dunlin admin enroll"])?;
    all.lose("2")?;
    all.check("on 1 admin enroll --data-dir 1/var/lib/dunlin --name rescue --as rescue", 0, &[])?;
    eventually("the machine is no admin", LIMIT, || {
        all.check("on 2 whoami", 7, &[]).map(drop).map_err(|e| e.to_string())
    })
}

/// In a cluster of the controllers 1 and 2, with the host 4, and the used tokens `host.txt` and `both.txt`.
fn refusals(all: &Machines) -> anyhow::Result<()> {
    all.check("host 5 join <host.txt", 7, &["used before"])?;
    all.check("host 5 join <both.txt", 7, &["used before"])?;
    all.check("on 1 token create --for both --ttl 86400", 2, &["as powerful as an admin"])?;
    all.check("host 5 join $(on 1 token create)", 2, &["no addresses", "--controller"])?;
    all.check("host 5 join --controller 10.0.0.1:7101 <host.txt", 17, &["is the raft port", "API port"])?;
    let agent =
        "on 5 agent --data-dir old --driver test --controller 10.0.0.1:7101 --token $(on 1 token create)";
    all.check(agent, 1, &["is the raft port"])?;
    all.check(
        "on 5 init --no-systemd --root 5 --no-host --address 10.0.0.1 --port 7100",
        17,
        &["7101 is in use"],
    )?;
    all.check("host 2 init", 17, &["controller 2 of a cluster already"])?;
    all.check("host 4 init", 17, &["belongs to another cluster"])?;
    all.check("set_up 5 init --no-host; host 5 join <host.txt", 17, &["as controller 1\n", "another cluster"])
        .map(drop)
}
