//! Other firewalls on a host: each is found, and the command that is printed mends it.

use dunlin_model::network::{ProbeRequest, ProbeResponse};
use serde_json::json;

use crate::lab::Lab;
use crate::overlay::{on_blue, with_blue};

fn probe(lab: &Lab, nonce: u64) -> ProbeResponse {
    let request = ProbeRequest { network: "blue".parse().unwrap(), nonce, position: 0, hosts: 0 };
    lab.hosts[0].call(async |networks| networks.probe(&request).await).unwrap()
}

/// `run` runs a script on the first host.
fn check(mut lab: Lab, (setup, program): (&str, &str), blocked: &[&str], mut run: impl FnMut(&Lab, &str)) {
    let (guest, far) =
        (on_blue(&mut lab, 2, 0, json!({"publish": ["8080:80"]})), on_blue(&mut lab, 3, 1, json!({})));
    run(&lab, setup);
    assert!(!guest.reaches("192.0.2.100:80", &lab.switch));
    lab.hosts[0].reports("blue", program);
    let found = probe(&lab, 1);
    assert_eq!(found.blocked, blocked, "{found:?}");
    run(&lab, &found.remedies.join(" && "));
    assert_eq!(probe(&lab, 2).blocked, [""; 0]);
    lab.hosts[0].reports("blue", "degraded: false");
    guest.connect("192.0.2.100:80", &lab.switch);
    guest.connect("[2001:db8::100]:80", &lab.switch);
    guest.connect("10.90.0.3:80", &far);
    lab.switch.connect_through("192.0.2.1:8080", (&guest, 80));
    assert!(guest.sh("busybox nslookup vm3.blue.internal 10.90.0.1").contains("10.90.0.3"));
    assert!(!guest.reaches("10.90.0.1:22", &lab.hosts[0].namespace));
}

fn on_host(lab: &Lab, script: &str) {
    lab.hosts[0].namespace.sh(script);
}

#[test]
fn rules_that_reject_are_found() {
    let setup = "nft add table inet site; for hook in input forward; do
        nft \"add chain inet site $hook { type filter hook $hook priority 10; ct state established accept; icmpv6 type { 135, 136 } accept; reject; }\"; done";
    check(with_blue(), (setup, "run: nft"), &["DNS", "NAT"], on_host);
}

mod long {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::process::{Command, Stdio};

    use super::*;

    fn check_real(setup: &str, program: &str) {
        let (lab, script) = (with_blue(), concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/firewalls"));
        let mut shell = lab.hosts[0]
            .namespace
            .enter(|| Command::new(script).arg("shell").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn())
            .unwrap();
        let (mut input, mut output) =
            (shell.stdin.take().unwrap(), BufReader::new(shell.stdout.take().unwrap()).lines());
        check(lab, (setup, program), &["DNS", "NAT"], move |_, script| {
            writeln!(input, "{{ {script}; }} >&2; echo $?").unwrap();
            assert_eq!(output.next().unwrap().unwrap(), "0", "{script}");
        });
        shell.wait().unwrap();
    }

    #[test]
    fn ufw() {
        check_real("ufw logging off; ufw --force enable", "run: ufw");
    }

    #[test]
    fn firewalld() {
        check_real(
            "firewalld --nopid; timeout 60 sh -c 'until firewall-cmd --state; do :; done'",
            "firewall-cmd",
        );
    }

    #[test]
    fn the_rules_of_docker() {
        let setup = "iptables -P FORWARD DROP; ip6tables -P FORWARD DROP; iptables -N DOCKER-USER; iptables -A FORWARD -j DOCKER-USER";
        check(with_blue(), (setup, "iptables -I DOCKER-USER"), &["NAT"], on_host);
    }
}
