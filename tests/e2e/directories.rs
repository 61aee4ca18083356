//! Logins through real directories: by the command line, the portal and virsh.

mod servers;

use std::net::TcpListener;
use std::process::Command;
use std::time::Duration;

use anyhow::ensure;
use dunlin_tests::sealed::Sealed;
use dunlin_tests::{Background, Fleet, FleetOptions, eventually, sealed};

use self::servers::{BASE, SERVICE_PASSWORD, Server, person};
use crate::portal::{browser, run_against};

/// Limit for a command, and for the leader's next check of a directory.
const LIMIT: Duration = Duration::from_secs(180);
const WRONG: &str = "the user or the password is wrong";

fn start() -> anyhow::Result<Fleet> {
    Fleet::start(FleetOptions { controllers: 1, hosts: 1, drivers: "test" })
}

/// Adds the directory `corp`, whose group `VM Admins` are admins.
fn connect(fleet: &Fleet, server: &Server, urls: &[&str]) -> anyhow::Result<()> {
    let (ca, password) = (server.file("cert.pem"), server.file("password"));
    let mut words = vec!["directory", "create", "corp", "--ca-file", &ca, "--bind-user", &server.bind_user];
    words.extend(
        ["--bind-password-file", &password].into_iter().chain(urls.iter().flat_map(|url| ["--url", url])),
    );
    fleet.ok(&words)?;
    fleet.ok(&["binding", "create", "admins", "--role", "admin", "--group", "corp/VM Admins"]).map(drop)
}

/// A command with contexts of `who`'s own.
fn command(fleet: &Fleet, who: &str, words: &[&str]) -> anyhow::Result<Command> {
    let contexts = fleet.scratch().join(format!("{who}.yaml"));
    if !contexts.exists() {
        std::fs::copy(fleet.scratch().join("contexts.yaml"), &contexts)?;
    }
    let mut command = fleet.command(words)?;
    command.env("DUNLIN_CONFIG", contexts);
    Ok(command)
}

fn printed(mut command: Command, input: &str) -> anyhow::Result<String> {
    let mut running = Background::start(&mut command)?;
    // A command may end without reading it.
    let _ = running.send(&format!("{input}\n"));
    running.finish(LIMIT).map(|output| output.stdout + &output.stderr)
}

fn check(fleet: &Fleet, who: &str, (words, input): (&[&str], &str), expected: &str) -> anyhow::Result<()> {
    let text = printed(command(fleet, who, words)?, input)?;
    ensure!(text.contains(expected), "{words:?}: {text}");
    Ok(())
}

/// Has the leader check the directory now, and waits until the session of `who` has ended.
fn await_end(fleet: &Fleet, who: &str, filter: &str) -> anyhow::Result<()> {
    fleet.ok(&["directory", "set", "corp", "--user-filter", filter])?;
    eventually("the session has ended", LIMIT, || {
        match command(fleet, who, &["whoami"]).and_then(|whoami| printed(whoami, "")) {
            Ok(text) if text.contains("error") => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
}

fn virsh(fleet: &Fleet, password: &str) -> anyhow::Result<String> {
    let uri = String::from_utf8(
        command(fleet, "ann", &["libvirt", "uri", "--transport", "tls"])?.output()?.stdout,
    )?;
    let (uri, file) = (uri.split("authfile=").next().unwrap_or_default(), fleet.scratch().join("auth.conf"));
    std::fs::write(
        &file,
        format!(
            "[credentials-a]\nauthname=ANN\npassword={password}\n[auth-libvirt-default]\ncredentials=a\n"
        ),
    )?;
    let mut virsh = Command::new("virsh");
    virsh.args(["-c", &format!("{uri}authfile={}", file.display()), "list", "--all", "--name"]);
    printed(virsh, "")
}

/// What holds for every kind of server.
fn people_log_in(sealed: &Sealed, fleet: &Fleet) -> anyhow::Result<()> {
    let login = |who, name, password, expected| check(fleet, who, (&["login", name], password), expected);
    fleet.line("vm create web --driver test")?;
    login("ann", r"CORP\Ann", "secret of ann", "logged in as ann")?;
    check(fleet, "ann", (&["whoami"], ""), "admin in the whole cluster")?;
    login("bob", "bob", "secret of bob", "logged in as bob")?;
    check(fleet, "bob", (&["vm", "list"], ""), "not allowed")?;
    for (name, password) in
        [("bob", "secret of ann"), ("an*", "secret of ann"), ("ann)(cn=*", "secret of ann"), ("nobody", "x")]
    {
        login("guesser", name, password, WRONG)?;
    }
    let mut empty = fleet.curl(1, "/v1/login")?;
    empty.args([
        "--no-fail",
        "-H",
        "content-type: application/json",
        "-d",
        r#"{"user": "ann", "password": ""}"#,
    ]);
    ensure!(printed(empty, "")?.contains(WRONG), "an empty password is not refused");

    let (right, wrong) = (virsh(fleet, "secret of ann")?, virsh(fleet, "a guess")?);
    ensure!(right.trim() == "web" && wrong.contains("authentication failed"), "{right}{wrong}");
    let test = fleet.run(&["directory", "test", "corp", "--user", "ann"])?.stdout;
    ensure!(test.contains("as user ann: admin in the whole cluster"), "{test}");
    run_against(&mut browser(sealed, "directory.spec.ts"), fleet)
}

#[test]
fn people_of_openldap_log_in_and_leave() -> anyhow::Result<()> {
    sealed::run(|sealed| {
        let fleet = start()?;
        let mut server = Server::slapd(fleet.scratch())?;
        // The first server takes connections, and never responds.
        let _silent = TcpListener::bind("127.0.0.1:1636")?;
        connect(&fleet, &server, &["ldaps://127.0.0.1:1636", "ldap://127.0.0.1"])?;
        people_log_in(sealed, &fleet)?;
        let login =
            |who, name, password, expected| check(&fleet, who, (&["login", name], password), expected);

        server.modify(&format!(
            "dn: uid=bob,{BASE}\nchangetype: modrdn\nnewrdn: uid=robert\ndeleteoldrdn: 1\n\n{}",
            person("bob")
        ))?;
        login("bob", "robert", "secret of bob", "logged in as bob ")?;
        login("other", "bob", "secret of bob", "logged in as bob-")?;

        fleet.line("user two-factor require bob")?;
        check(&fleet, "bob", (&["vm", "list"], ""), "two-factor enable")?;
        let codes = crate::login::enrol_with(command(&fleet, "bob", &[])?, "secret of bob")?;
        login("bob", "robert", "secret of bob", "code is required")?;
        check(&fleet, "bob", (&["login", "robert", "--code", &codes[0]], "secret of bob"), "logged in")?;

        server.modify(&format!("dn: uid=robert,{BASE}\nchangetype: delete\n"))?;
        await_end(&fleet, "bob", "objectClass=person")?;

        let refusal = fleet.run(&["directory", "set", "corp", "--user-filter", "(a=b"])?.stderr;
        ensure!(refusal.contains("is not an LDAP filter"), "{refusal}");
        let refusal = fleet.run(&["directory", "set", "corp", "--url", "127.0.0.1:2"])?.stderr;
        ensure!(refusal.contains("is needed for a new server"), "{refusal}");

        server.stop();
        login("late", "ann", "secret of ann", "the directory corp cannot be used")?;
        check(&fleet, "ann", (&["user", "create", "local"], "a local password"), "created")?;
        login("local", "local", "a local password", "logged in as local")?;
        let doctor = fleet.run(&["doctor"])?.stdout;
        ensure!(doctor.contains("ldaps://127.0.0.1:1636: no response"), "{doctor}");

        let mut grep = Command::new("grep");
        grep.args(["-rlF", "--include=*log*", "-e", "secret of", "-e", SERVICE_PASSWORD]).arg(fleet.dir());
        ensure!(grep.output()?.status.code() == Some(1), "a log has a password");
        ensure!(
            !fleet.line("directory show corp -o json")?.contains(SERVICE_PASSWORD),
            "the password is shown"
        );
        Ok(())
    })
}

mod long {
    use super::*;

    #[test]
    fn people_of_a_samba_domain_log_in_and_leave() -> anyhow::Result<()> {
        sealed::run(|sealed| {
            let fleet = start()?;
            let server = Server::samba(fleet.scratch())?;
            connect(&fleet, &server, &["127.0.0.1"])?;
            people_log_in(sealed, &fleet)?;
            check(&fleet, "ann", (&["login", "Ann@corp.example"], "secret of ann"), "logged in as ann")?;

            // A group that takes the name of the bound one gets no role.
            server.run("tool group rename 'VM Admins' --samaccountname old --force-new-cn old")?;
            server.run("tool group add 'VM Admins'; tool group addmembers 'VM Admins' bob")?;
            check(&fleet, "bob", (&["login", "bob"], "secret of bob"), "logged in")?;
            check(&fleet, "bob", (&["vm", "list"], ""), "not allowed")?;

            server.run("tool user disable bob")?;
            await_end(&fleet, "bob", "(objectClass=user)")?;
            check(&fleet, "bob", (&["login", "bob"], "secret of bob"), WRONG)?;
            check(&fleet, "ann", (&["vm", "list"], ""), "web")
        })
    }
}
