//! Tests that the set-up forgives: refused joins, `leave`, new addresses, and daemons whose peers are silent.

use anyhow::ensure;
use dunlin_tests::eventually;
use rustix::process::Signal;

use super::Machines;
use crate::site::LIMIT;

/// Runs `leave`, which must leave nothing of the machine but its logs.
fn leave(all: &Machines, n: &str) -> anyhow::Result<()> {
    all.check(&format!("here {n} leave"), 0, &["has left"])?;
    let rest =
        all.check(&format!("find {n}/var/lib {n}/etc/dunlin -mindepth 1; on {n} context list"), 0, &[])?;
    ensure!(rest.is_empty() && all.daemons(n).is_empty(), "{rest} {:?}", all.daemons(n));
    Ok(())
}

#[test]
fn a_failed_join_adds_no_voter_and_leave_undoes_the_rest() -> anyhow::Result<()> {
    let all = Machines::new()?;
    all.check("host 1 init && on 1 token create --for both >token && host 2 init", 0, &[])?;
    all.check("host 2 join <token", 17, &["dunlin leave"])?;
    leave(&all, "2")?;
    all.check("here 2 leave; on 2 vm list", 2, &["not part of a cluster", "dunlin init"])?;

    all.check("set_up 2 join --name m1 -- --driver test <token", 4, &["pass --name", "nothing was changed"])?;
    let firewall = "nft 'table ip t { chain c { type filter hook input priority 0; tcp dport { 7101, 7201 } reject; }; }'";
    all.check(
        &format!("{firewall}; host 2 join <token"),
        17,
        &["connect to 10.0.0.2:7201", "port 10.0.0.1:7101"],
    )?;
    // No check foresees this.
    all.check(
        "nft delete table ip t; mkdir -p 2/var/lib/dunlin-agent/lock; host 2 join <token",
        1,
        &["lock"],
    )?;
    all.check("on 1 controller list", 0, &["2   learner"])?;
    all.check("rmdir 2/var/lib/dunlin-agent/lock; host 2 join <token", 0, &["voters: 1, 2"])?;

    all.check("host 3 join $(on 1 token create --for host)", 0, &[])?;
    all.check("on 1 vm create web --driver test --disk empty=1 --host m3 --start --wait", 0, &[])?;
    all.check("! here 3 leave --force --yes && on 1 vm list", 0, &["drain it first", "Running"])?;
    leave(&all, "1")?;
    all.check("! here 2 leave", 0, &["last controller", "vm/web, host/m3"])?;
    all.check("on 2 vm delete web --wait", 0, &[])?;
    leave(&all, "3")?;
    leave(&all, "2")
}

#[test]
fn the_cluster_follows_a_controller_to_its_new_address() -> anyhow::Result<()> {
    let all = Machines::new()?;
    all.check("host 1 init && host 4 join $(on 1 token create --for host)", 0, &[])?;
    all.check("here 1 set-address 10.0.0.9", 2, &["not an address of this machine"])?;
    all.check("here 1 set-address 127.0.0.1", 2, &["loopback"])?;
    all.check("here 4 set-address --controller 10.0.0.5:7100", 2, &["nothing was changed"])?;
    all.check("here 1 set-address 10.0.0.5", 0, &["set-address --controller 10.0.0.5:7100"])?;
    all.check("here 4 set-address --controller 10.0.0.5:7100", 0, &["host is up"])?;
    all.await_output("curl -fsS --noproxy '*' --cacert 1/default-ca.pem https://10.0.0.5:7100/healthz", &[])?;

    // One of two, without which there is no quorum; and then one of three.
    all.check("set_up 2 join --name m1 $(on 1 token create --for controller)", 0, &["admin m1-2"])?;
    all.check("here 2 set-address 10.0.0.5", 0, &["now at 10.0.0.5:7200"])?;
    all.check("set_up 3 join $(on 1 token create --for controller)", 0, &[])?;
    all.check("on 1 whoami; mkdir 5; cp 1/*.* 5; here 1 set-address 10.0.0.1", 0, &[])?;
    all.await_output(
        "on 5 controller list && on 5 context show",
        &["10.0.0.1:7101", "10.0.0.1:7100\nidentity"],
    )?;
    all.await_output("cat 4/var/lib/dunlin-agent/identity.json", &["10.0.0.1:7100"])?;
    all.check("on 5 context delete default && ! ls 5/*.pem", 0, &["deleted"])?;

    all.daemons("3").iter().try_for_each(|daemon| daemon.signal(Signal::STOP))?;
    all.await_output("! here 2 leave", &["would lose its quorum", "start controller 3"])?;
    all.daemons("1").iter().try_for_each(|daemon| daemon.signal(Signal::STOP))?;
    all.daemons("2").iter().try_for_each(|daemon| daemon.signal(Signal::TERM))?;
    eventually("a controller stops", LIMIT, || {
        all.daemons("2").is_empty().then_some(()).ok_or("it runs".to_owned())
    })?;
    all.check("! grep 'stopping without it' 2/var/log/dunlin/controller/log", 0, &[]).map(drop)
}

mod long {
    use super::*;

    #[test]
    fn a_forced_leave_needs_no_cluster_and_keeps_the_data() -> anyhow::Result<()> {
        let all = Machines::new()?;
        all.check("host 1 init && host 2 join $(on 1 token create --for both)", 0, &[])?;
        all.check("on 1 vm create web --driver test --disk empty=1 --host m2 --start --wait", 0, &[])?;
        all.lose("1")?;
        all.check("! on 2 vm list", 0, &["no quorum", "10.0.0.2:7200 is running"])?;
        all.check("! here 2 leave", 0, &["--force"])?;

        // A damaged context file interrupts it.
        let advice = ["controller remove 2", "host remove m2", "contexts.yaml"];
        all.check("echo 3 >2/contexts.yaml; ! here 2 leave --force --yes", 0, &advice)?;
        all.check("rm 2/contexts.yaml; host 2 init", 1, &["was interrupted"])?;
        all.check("here 2 leave && host 2 init && here 2 leave", 0, &["kept"])?;
        all.check("ls 2/var/lib/dunlin/left-*/raft 2/var/lib/dunlin-agent/left-*/volumes/*/*", 0, &[])
            .map(drop)
    }

    #[test]
    fn leave_removes_links_and_firewall_rules() -> anyhow::Result<()> {
        let all = Machines::new()?;
        // The agent finds its taps in /sys, which has to be that of this network namespace.
        let init = "mount -t sysfs none /sys; $DUNLIN init --no-systemd --root 1 --address 10.0.0.1";
        all.check(&format!("DUNLIN_CONFIG=1/contexts.yaml unshare --mount sh -ec '{init}'"), 0, &[])?;
        all.check("on 1 vm create web --memory 64 --nic network=default --start --wait", 0, &[])?;
        all.check("ip link; nft list tables", 0, &["dlvx", "dunlin"])?;
        all.check("on 1 vm delete web --wait", 0, &[])?;
        leave(&all, "1")?;
        all.check("! { ip link; nft list tables; } | grep -E ' dl|dunlin'", 0, &[]).map(drop)
    }
}
