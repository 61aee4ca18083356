//! Tests webhooks of chat services, and mail relays with a certificate of their own.

use std::collections::BTreeMap;
use std::io::{BufReader, Read, Write};
use std::sync::mpsc::{Receiver, channel};

use dunlin_tests::fleet::BOOT_LIMIT;
use dunlin_tests::{Fleet, eventually};
use serde_json::Value;

use super::server::{Request, SelfSigned, read_line, response, serve};
use super::{PASSWORD, file, start};

#[test]
fn chat_services_get_their_formats() -> anyhow::Result<()> {
    let (fleet, (sender, requests)) = (start(0)?, channel());
    let address = serve(move |mut stream| {
        sender.send(Request::read(&mut stream)?)?;
        Ok(stream.write_all(&response("202 Accepted", ""))?)
    })?;
    for format in ["slack", "teams", "ntfy"] {
        let (url, header) =
            (format!("http://{address}/{format}"), format!("Authorization: Bearer {PASSWORD}"));
        fleet.ok(&[
            "notifier",
            "create",
            format,
            "--webhook",
            &url,
            "--webhook-format",
            format,
            "--header",
            &header,
        ])?;
    }
    assert!(!fleet.ok(&["notifier", "list", "-o", "json"])?.contains(PASSWORD));
    let mut first = BTreeMap::new();
    while first.len() < 3 {
        let request = requests.recv_timeout(BOOT_LIMIT)?;
        assert_eq!(request.headers["authorization"], format!("Bearer {PASSWORD}"));
        first.entry(request.target.clone()).or_insert(request);
    }
    for (target, text) in
        [("POST /slack", "/text"), ("POST /teams", "/attachments/0/content/body/1/inlines/0/text")]
    {
        let body: Value = serde_json::from_str(&first[target].body)?;
        assert!(
            body.pointer(text).is_some_and(|text| text.to_string().contains("NotifierConfigured")),
            "{body}"
        );
    }
    let ntfy = &first["POST /ntfy"];
    assert!(
        ntfy.headers["x-title"].contains("NotifierConfigured") && ntfy.body.ends_with("this one"),
        "{ntfy:?}"
    );
    Ok(())
}

/// Responds to commands until one of them is `last`, and returns them. A mail counts as the command `.`.
fn smtp(stream: impl Read + Write, last: &str) -> anyhow::Result<Vec<String>> {
    let (mut reader, mut commands) = (BufReader::new(stream), Vec::new());
    while let Ok(command) = read_line(&mut reader) {
        let reply = match command.split(' ').next().unwrap_or_default() {
            "EHLO" => "250-relay\r\n250-AUTH PLAIN\r\n250 STARTTLS",
            "STARTTLS" => "220 ready",
            "AUTH" => "235 accepted",
            "DATA" => "354 send it",
            "MAIL" | "RCPT" | "QUIT" | "." => "250 ok",
            _ => continue,
        };
        reader.get_mut().write_all(format!("{reply}\r\n").as_bytes())?;
        commands.push(command);
        if commands.last().is_some_and(|command| command == last) {
            break;
        }
    }
    Ok(commands)
}

/// Creates a notifier for a new relay. Returns the commands that each session has after STARTTLS.
fn relay(
    fleet: &Fleet,
    name: &str,
    certificate: &SelfSigned,
    more: &[&str],
) -> anyhow::Result<Receiver<String>> {
    let (certificate, (sender, sessions)) = (certificate.clone(), channel());
    let address = serve(move |mut stream| {
        stream.write_all(b"220 relay\r\n")?;
        smtp(&mut stream, "STARTTLS")?;
        Ok(sender.send(smtp(certificate.accept(stream)?, "QUIT")?.join("\n"))?)
    })?;
    let server = format!("smtp://{address}");
    let create =
        ["notifier", "create", name, "--smtp", &server, "--from", "a@example.org", "--to", "b@example.org"];
    fleet.ok(&[&create, more].concat())?;
    Ok(sessions)
}

#[test]
fn a_relay_with_its_own_certificate_gets_mail_and_a_password_only_if_pinned() -> anyhow::Result<()> {
    let fleet = start(0)?;
    let (own, other) = (SelfSigned::new(&fleet, "own")?, SelfSigned::new(&fleet, "other")?);
    let password = file(&fleet, "password", PASSWORD)?;
    let login = ["--user", "dunlin", "--password-file", &password];
    let cases = [
        ("open", vec![], (false, true)),
        ("pinned", [&login[..], &["--smtp-ca", &own.file]].concat(), (true, true)),
        ("unknown", login.to_vec(), (false, false)),
        ("other", vec!["--smtp-ca", &other.file], (false, false)),
    ];
    for (name, flags, login_and_mail) in cases {
        let session = relay(&fleet, name, &own, &flags)?.recv_timeout(BOOT_LIMIT)?;
        assert_eq!((session.contains("AUTH"), session.contains("\n.")), login_and_mail, "{name}: {session}");
    }
    eventually("the notifier names the option", BOOT_LIMIT, || {
        let shown = fleet.ok(&["notifier", "show", "unknown", "-o", "json"]).map_err(|e| e.to_string())?;
        if shown.contains("--smtp-ca") { Ok(()) } else { Err(shown) }
    })
}
