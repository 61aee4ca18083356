//! Tests an operator's own certificate, as curl sees it in place of a browser.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use dunlin_tests::eventually;

use crate::site::Site;

const NAME: &str = "vms.example";

/// Writes a new self-signed certificate for [`NAME`], which ends tomorrow.
fn issue(chain: &str, key: &str) -> anyhow::Result<()> {
    let mut openssl = Command::new("openssl");
    openssl.args("req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1".split(' '));
    openssl.args(["-subj", &format!("/CN={NAME}"), "-addext", &format!("subjectAltName=DNS:{NAME}")]);
    let output = openssl.args(["-out", chain, "-keyout", key]).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

#[test]
fn a_public_name_has_its_own_certificate_and_asks_for_none() -> anyhow::Result<()> {
    let site = Site::new()?;
    let [chain, key] = ["chain.pem", "key.pem"].map(|name| site.path(name).display().to_string());
    issue(&chain, &key)?;
    let _controller = site
        .controller_with(&site.path("controller"), &["--public-certificate", &chain, "--public-key", &key])?;
    // The command line still gets the cluster's certificate.
    site.wait_answering()?;
    let (address, port) = site.api.rsplit_once(':').context("no port")?;
    let mut curl = Command::new("curl");
    curl.args([
        "--verbose",
        "--fail",
        "--noproxy",
        "*",
        "--cacert",
        &chain,
        "--resolve",
        &format!("{NAME}:{port}:{address}"),
    ]);
    curl.arg(format!("https://{NAME}:{port}/healthz"));
    let mut handshake = || {
        let output = curl.output().map_err(|e| e.to_string())?;
        let trace = String::from_utf8_lossy(&output.stderr).into_owned();
        if output.status.success() { Ok(trace) } else { Err(trace) }
    };
    let trace = handshake().map_err(anyhow::Error::msg)?;
    ensure!(trace.contains("Certificate (11)") && !trace.contains("Request CERT"), "{trace}");
    let findings = site.run(&["doctor"])?.stdout;
    ensure!(findings.contains("public name"), "{findings}");

    issue(&chain, &key)?;
    eventually("the new certificate is served", Duration::from_secs(60), handshake).map(drop)
}
