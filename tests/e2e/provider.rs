//! Tests the login through an identity provider, from the CLI to the bindings. The provider runs on the loopback address, and a simulated
//! browser follows the links.

use std::io::{BufRead as _, BufReader, Read as _};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use dunlin_pki::{Clock, Keyring, Ring, Trust};
use dunlin_proto::v1::LoginByProviderRequest;
use dunlin_proto::v1::access_client::AccessClient;
use dunlin_tests::{client, fleet};

use crate::issuer::{self, Client, Issuer};
use crate::site::Site;

/// Logs in as the provider's current user. Returns whether it worked, and the output of the CLI.
fn login(site: &Site, who: &str, print: &str) -> anyhow::Result<(bool, String)> {
    let mut command = Command::new(fleet::binary()?);
    command.args(["login", "--controller", &site.api, "--authority", print, "--as", "lab"]);
    command.env("DUNLIN_CONFIG", site.path(who).join("contexts.yaml")).env_remove("DUNLIN_ENDPOINT");
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().context("starting dunlin")?;
    let mut said = BufReader::new(child.stderr.take().context("what it says")?);
    let mut link = String::new();
    while !link.starts_with("http://") {
        link.clear();
        if said.read_line(&mut link)? == 0 {
            break;
        }
    }
    if !link.is_empty() {
        ensure!(issuer::browse(link.trim())?.contains("go back to the terminal"), "the browser is told so");
    }
    let output = child.wait_with_output()?;
    let mut text = String::from_utf8_lossy(&output.stdout).into_owned();
    said.read_to_string(&mut text)?;
    Ok((output.status.success(), text))
}

fn as_user(site: &Site, who: &str, words: &[&str]) -> anyhow::Result<(i32, String)> {
    let mut command = Command::new(fleet::binary()?);
    command
        .args(words)
        .env("DUNLIN_CONFIG", site.path(who).join("contexts.yaml"))
        .env_remove("DUNLIN_ENDPOINT");
    let output = command.stdin(Stdio::null()).output()?;
    let text = [output.stdout, output.stderr].concat();
    Ok((output.status.code().unwrap_or(-1), String::from_utf8_lossy(&text).into_owned()))
}

/// A user from the provider has the groups that it names, and the rights that are bound to them. Groups that it no longer names are gone
/// after the next login. A login never gives access to an existing user of the same name, neither a local one nor another person's.
#[test]
fn the_identity_provider_vouches() -> anyhow::Result<()> {
    let (site, issuer) = (Site::new()?, Issuer::start(Client::Public)?);
    let data = site.path("controller");
    let words = ["--oidc-issuer", issuer.url.as_str(), "--oidc-client-id", issuer::CLIENT];
    let controller = site.controller_with(&data, &words)?;
    site.wait_answering()?;
    site.ok(&["binding", "create", "web-looks", "--role", "viewer", "--group", "web-team"])?;
    let print =
        site.json(&["ca", "show"])?["authorities"][0]["fingerprint"].as_str().context("a print")?.to_owned();

    issuer.person("7", "Ada.L", &["web-team"]);
    let (done, said) = login(&site, "ada", &print)?;
    ensure!(done && said.contains("logged in as ada-l until"), "{said}");
    let (_, me) = as_user(&site, "ada", &["whoami"])?;
    ensure!(me.contains("groups: web-team") && me.contains("role: viewer in the whole cluster"), "{me}");
    ensure!(as_user(&site, "ada", &["vm", "list"])?.0 == 0, "a viewer looks");
    let (status, said) = as_user(&site, "ada", &["vm", "create", "w1", "--driver", "test"])?;
    ensure!(status == 16 && said.contains("not allowed: user ada-l"), "{said}");

    // A removed group is also gone in open sessions.
    issuer.person("7", "Ada.L", &["others"]);
    ensure!(login(&site, "again", &print)?.0, "she logs in again");
    ensure!(as_user(&site, "ada", &["vm", "list"])?.0 == 16, "nothing is bound to her now");

    issuer.person("8", "ada-l", &["web-team"]);
    let (done, said) = login(&site, "mallory", &print)?;
    ensure!(!done && said.contains("does not log in through this identity provider"), "{said}");
    let lines = site.ok(&["audit", "list", "--verb", "login", "-o", "json"])?;
    let outcomes: Vec<_> = lines.lines().map(|line| line.contains("\"outcome\":\"ok\"")).collect();
    ensure!(outcomes == [true, true, false], "{lines}");
    let issuer = &issuer;
    issuer.person("7", "Ada.L", &[]);
    tokio::runtime::Runtime::new()?.block_on(tokens_log_in_once(&site, issuer, &print))?;
    browser_logs_in(&site)?;
    drop(controller);
    Ok(())
}

#[test]
fn controllers_keep_the_client_secret() -> anyhow::Result<()> {
    for client in [Client::Basic, Client::Post] {
        let (site, issuer) = (Site::new()?, Issuer::start(client)?);
        let file = site.path("secret").display().to_string();
        std::fs::write(&file, "an old one")?;
        let words = [
            "--oidc-issuer",
            &issuer.url,
            "--oidc-client-id",
            issuer::CLIENT,
            "--oidc-client-secret-file",
            &file,
        ];
        let _controller = site.controller_with(&site.path("controller"), &words)?;
        site.wait_answering()?;
        let authorities = site.json(&["ca", "show"])?;
        let print = authorities["authorities"][0]["fingerprint"].as_str().context("no fingerprint")?;
        issuer.person("7", "Ada.L", &[]);
        let (done, output) = login(&site, "ada", print)?;
        ensure!(!done && output.contains("invalid_client: The secret has expired."), "{output}");

        std::fs::write(&file, format!("{}\r\n", issuer::SECRET))?;
        let (done, output) = login(&site, "ada", print)?;
        ensure!(done, "{output}");
        browser_logs_in(&site)?;
    }
    Ok(())
}

/// A browser comes back from the provider with a session in its cookie. Another browser gets nothing from the same callback.
fn browser_logs_in(site: &Site) -> anyhow::Result<()> {
    let browse = |jar: &str, words: &[&str]| {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--insecure", "--noproxy", "*"]).args(words);
        let output =
            curl.arg("--cookie").arg(site.path(jar)).arg("--cookie-jar").arg(site.path(jar)).output()?;
        anyhow::Ok(String::from_utf8(output.stdout)?)
    };
    let begin = format!("https://{}/v1/login/oidc?return_to=/v1/account", site.api);
    let next =
        |jar: &str, url: &str| browse(jar, &["--output", "/dev/null", "--write-out", "%{redirect_url}", url]);
    let callback = next("own", &next("own", &begin)?)?;
    next("other", &begin)?;
    let refused = browse("other", &[&callback])?;
    ensure!(refused.contains("unauthenticated"), "{refused}");
    let account = browse("own", &["--location", &callback])?;
    ensure!(account.contains(r#""name":"ada-l""#), "{account}");
    Ok(())
}

/// A stolen token is useless, because it does not contain the secret that its nonce was made from. A token of a client of release 0.2,
/// which has no such secret, works for one session.
async fn tokens_log_in_once(site: &Site, issuer: &Issuer, print: &str) -> anyhow::Result<()> {
    let ring = Ring { shown: None, trust: Trust::Pinned(print.to_owned()), beside: Vec::new() };
    let dialer = Keyring::new(ring, Clock::system())?.dialer();
    let mut door = AccessClient::new(client::lazy(Some(&dialer), &format!("https://{}", site.api))?);
    let mut log_in = async |id_token: &str, nonce: &str, secret: &str| {
        let (id_token, nonce, nonce_secret) = (id_token.to_owned(), nonce.to_owned(), secret.to_owned());
        door.login_by_provider(LoginByProviderRequest { id_token, nonce, nonce_secret }).await
    };
    let nonce = dunlin_pki::login_nonce("secret");
    let seen = issuer.id_token(&nonce)?;
    for secret in ["", "guess"] {
        let refused = log_in(&seen, &nonce, secret).await.err().context("it was taken")?;
        ensure!(refused.message().contains("nonce is not the one for this login"), "{refused}");
    }
    log_in(&seen, &nonce, "secret").await?;
    let old = issuer.id_token("as-release-0.2-has-it")?;
    log_in(&old, "as-release-0.2-has-it", "").await?;
    let refused = log_in(&old, "as-release-0.2-has-it", "").await.err().context("it was taken again")?;
    ensure!(refused.message().contains("was already used for a session"), "{refused}");
    Ok(())
}
