//! Checks data for cloud-init before a VM gets it. cloud-init itself ignores what it does not know, and reports that only in a log of the
//! guest.
//!
//! Recognises the formats of user data and network configurations in the same way as cloud-init. Their contents are not checked.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use dunlin_model::vm::cloud_init::SSH_KEYS_BYTES_MAX;
use dunlin_model::vm::{CloudInit, SshKey};
use dunlin_model::{Invalid, Secret};
use serde::Deserialize;
use serde_json::Value;

use crate::text::{clean, yaml, yaml_problem};

/// Beginnings of user data, regardless of case. cloud-init uses the first one that matches. The last one is for Cloudbase-Init, which does
/// the same in Windows.
const BEGINNINGS: [&str; 8] =
    ["#cloud-config", "#!", "#include", "#cloud-boothook", "#part-handler", "#upstart-job", TEMPLATE, "#ps1"];
/// A template is not checked further, because its format depends on the result.
const TEMPLATE: &str = "## template: jinja";
/// Beginnings of these formats in base64: plain, as a MIME document, or compressed. Clouds, and templates for them, use user data in
/// base64.
const IN_BASE64: [&str; 5] = ["I2", "I3", "Iy", "Q29udGVudC", "H4sI"];
/// The formats that an error message suggests.
const FORMATS: &str =
    "a first line with #cloud-config, #!, #include or ## template: jinja, or a MIME document";
/// Required contents of a network configuration.
const NETWORKS: &str = "YAML with `version: 2` and `ethernets:`, or with `version: 1` and a `config:` list";
/// Beginning of a gzip file.
const GZIP: &[u8] = b"\x1f\x8b";
/// A document is MIME if it states a MIME version within this many bytes.
const MIME_HEAD_BYTES: usize = 4096;
/// Longest part of a first line that an error message repeats, characters.
const SHOWN_CHARS_MAX: usize = 40;

/// Reads a text file of at most `bytes_max` bytes. gzip files are unpacked, because cloud-init accepts them too.
pub fn read(flag: &str, file: &Path, bytes_max: usize) -> Result<String, Invalid> {
    let name = file.display();
    let refuse =
        |problem: String| Invalid::new(flag, problem, format!("a text file of at most {bytes_max} bytes"));
    // In UTF-16 the file is twice as long, and begins with a byte-order mark.
    let read_max = 2 * bytes_max + 2;
    let take = |from: &mut dyn Read| {
        let mut bytes = Vec::new();
        from.take(read_max as u64 + 1).read_to_end(&mut bytes).map(|_| bytes)
    };
    let bytes = File::open(file).and_then(|mut file| take(&mut file));
    let mut bytes = bytes.map_err(|e| refuse(format!("{name}: {e}")))?;
    if bytes.starts_with(GZIP) {
        let unpacked = unpack(file, &take);
        bytes = unpacked
            .map_err(|e| refuse(format!("{name} is compressed, and cannot be unpacked: gzip: {e}")))?;
    }
    let is_long = || refuse(format!("{name} is too long"));
    if bytes.len() > read_max {
        return Err(is_long());
    }
    let text = clean(bytes, &format!("{flag}: {name}"))?;
    if text.len() > bytes_max { Err(is_long()) } else { Ok(text) }
}

/// Reads the public SSH keys in these files. A key that occurs twice is taken once.
pub fn read_ssh_keys(flag: &str, files: &[PathBuf]) -> Result<Vec<SshKey>, Invalid> {
    let mut keys = Vec::new();
    for file in files {
        let name = file.to_string_lossy();
        // A key in place of a file's name must not be repeated as a file that does not exist.
        if name.contains('\n') || name.contains(" AAAA") {
            return Err(Invalid::new(
                flag,
                "is a key, not a file name",
                "the name of a file with public keys",
            ));
        }
        for key in SshKey::read_all(&format!("{flag}: {name}"), &read(flag, file, SSH_KEYS_BYTES_MAX)?)? {
            if !keys.contains(&key) {
                keys.push(key);
            }
        }
    }
    Ok(keys)
}

fn unpack(file: &Path, take: &dyn Fn(&mut dyn Read) -> io::Result<Vec<u8>>) -> io::Result<Vec<u8>> {
    let mut unpacked = flate2::read::MultiGzDecoder::new(File::open(file)?);
    take(&mut unpacked).map_err(|_| io::Error::other("it is damaged or truncated"))
}

/// Refuses data that cloud-init would ignore. Blank lines before the user data are removed, because a script would not run with them.
pub fn settle(told: &mut CloudInit) -> Result<(), Invalid> {
    network_config(&told.network_config)?;
    if let Some(data) = told.user_data.as_ref().filter(|data| data.expose() != Secret::REDACTED) {
        let data = user_data(data.expose())?.to_owned();
        told.user_data = Some(Secret::new(data));
    }
    Ok(())
}

/// The same for a VM in a document, which may contain only some fields.
pub fn settle_document(document: &mut Value) -> Result<(), Invalid> {
    let Some(told) = document.pointer_mut("/spec/cloud_init") else { return Ok(()) };
    if let Some(text) = told.get("network_config").and_then(Value::as_str) {
        network_config(text)?;
    }
    if let Some(data) = told.get("user_data").and_then(Value::as_str).filter(|data| *data != Secret::REDACTED)
    {
        let data = user_data(data)?.to_owned();
        told["user_data"] = data.into();
    }
    Ok(())
}

/// The user data from its first line on.
fn user_data(text: &str) -> Result<&str, Invalid> {
    let refuse = |problem: String| Invalid::new("spec.cloud_init.user_data", problem, FORMATS);
    let data = text.trim_start();
    let head = &data.as_bytes()[..data.len().min(MIME_HEAD_BYTES)];
    let head = String::from_utf8_lossy(head).to_lowercase();
    // The model reports empty data.
    if data.is_empty() || head.contains("mime-version:") {
        return Ok(data);
    }
    if !BEGINNINGS.iter().any(|beginning| head.starts_with(beginning)) {
        let late = data.lines().zip(1..).find(|(line, _)| line.to_lowercase().starts_with("#cloud-config"));
        if let Some((_, line)) = late {
            return Err(refuse(format!(
                "has #cloud-config in line {line}: cloud-init would ignore all of it"
            )));
        }
        let first: String = data.lines().next().unwrap_or_default().chars().take(SHOWN_CHARS_MAX).collect();
        let is_base64 = first.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+/=".contains(&byte));
        if is_base64 && IN_BASE64.iter().any(|beginning| first.starts_with(beginning)) {
            return Err(refuse(
                "is in base64, and cloud-init would ignore all of it; `base64 -d` decodes it".to_owned(),
            ));
        }
        return Err(refuse(format!("begins with {first:?}: cloud-init would ignore all of it")));
    }
    let has_format = |line: &str| {
        let line = line.to_lowercase();
        BEGINNINGS.iter().any(|beginning| line.starts_with(beginning))
    };
    if head.starts_with(TEMPLATE) && !data.lines().skip(1).any(has_format) {
        return Err(refuse(
            "is a template of a type unknown to cloud-init: line 2 must be #cloud-config".to_owned(),
        ));
    }
    // Formats with a dash after this word, such as archives, are lists or patches.
    let is_config = head.strip_prefix("#cloud-config").is_some_and(|rest| !rest.starts_with('-'));
    if !is_config {
        return Ok(data);
    }
    yaml::refuse_excess(data, "spec.cloud_init.user_data")?;
    match serde_norway::from_str::<Option<Fields>>(data) {
        Err(error) => {
            let problem = yaml_problem(&error, data);
            Err(refuse(format!("cannot be read as YAML, and cloud-init would ignore all of it: {problem}")))
        }
        Ok(_) => Ok(data),
    }
}

/// Accepts any YAML with fields. Their meaning is left to cloud-init.
#[derive(Debug, Deserialize)]
#[serde(expecting = "fields such as `users:`")]
struct Fields {}

fn network_config(text: &str) -> Result<(), Invalid> {
    let refuse = |problem: String| Err(Invalid::new("spec.cloud_init.network_config", problem, NETWORKS));
    if text.trim().is_empty() {
        return Ok(());
    }
    yaml::refuse_excess(text, "spec.cloud_init.network_config")?;
    let whole: Value = match serde_norway::from_str(text) {
        Ok(whole) => whole,
        Err(error) => return refuse(format!("cannot be read as YAML: {}", yaml_problem(&error, text))),
    };
    // netplan puts everything below a field `network`.
    let config = whole.get("network").unwrap_or(&whole);
    if let Some(mac) = text.lines().find_map(numeric_mac) {
        return refuse(format!("has {mac} without quotes, which cloud-init reads as a number"));
    }
    let Some(sections) = config.as_object() else { return refuse("has no fields".to_owned()) };
    if config.get("config").and_then(Value::as_str) == Some("disabled") {
        return Ok(());
    }
    match config.get("version") {
        None => refuse("specifies no version".to_owned()),
        Some(version) if version.as_u64() == Some(1) => match config.get("config") {
            Some(Value::Array(_)) => Ok(()),
            _ => refuse("has version 1 but no `config:` list".to_owned()),
        },
        Some(version) if version.as_u64() == Some(2) => {
            let is_empty = |(name, section): &(&String, &Value)| {
                !["version", "renderer"].contains(&name.as_str()) && !section.is_object()
            };
            match sections.iter().find(is_empty) {
                Some((name, _)) => refuse(format!("has nothing below `{name}:`")),
                None => Ok(()),
            }
        }
        Some(other) => refuse(format!("has version {other}")),
    }
}

/// A MAC address in this line that cloud-init's YAML 1.1 would read as a number: if it has only digits, and all groups after the first are
/// below 60, it means hours, minutes and so on.
fn numeric_mac(line: &str) -> Option<&str> {
    let (_, value) = line.split('#').next()?.split_once("address: ")?;
    let value = value.trim_start().split([' ', ',', '}']).next()?;
    let (first, rest) = value.split_once(':')?;
    let is_first = first.parse::<u8>().is_ok() && !first.starts_with('0');
    let is_number = |group: &str| group.parse::<u8>().is_ok_and(|number| number < 60);
    let fits = is_first && rest.split(':').count() == 5 && rest.split(':').all(is_number);
    fits.then_some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told(user_data: &str, network_config: &str) -> Result<String, String> {
        let mut told = CloudInit {
            user_data: Some(Secret::new(user_data)),
            network_config: network_config.to_owned(),
            ..CloudInit::default()
        };
        settle(&mut told).map_err(|e| e.to_string())?;
        Ok(told.user_data.as_ref().map(Secret::expose).unwrap_or_default().to_owned())
    }

    /// Formats that cloud-init knows are accepted.
    #[test]
    fn formats_of_user_data() {
        for data in [
            "#cloud-config\n",
            "#cloud-config\nusers: [{name: ada}]\nusers: []\n1: !!binary aGk=\n",
            "#Cloud-Config-Archive\n- hi\n",
            "#!/bin/sh\n\techo hi\n",
            "#include\nhttps://example.org/a\n",
            "#ps1_sysnative\nWrite-Host hi\n",
            "## template: jinja\n#cloud-config\n{% set a = 1 %}\n",
            "Content-Type: multipart/mixed; boundary=\"b\"\nMIME-Version: 1.0\n\n--b\n",
            "********",
        ] {
            assert_eq!(told(data, ""), Ok(data.to_owned()));
        }
        assert_eq!(told("\n  \n#!/bin/sh\n", ""), Ok("#!/bin/sh\n".to_owned()));
    }

    /// Data that cloud-init would ignore is refused with the reason.
    #[test]
    fn user_data_that_would_be_ignored() {
        let check = |data: &str, says: &str| {
            let refused = told(data, "").unwrap_err();
            assert!(
                refused.starts_with("spec.cloud_init.user_data: ") && refused.contains(says),
                "{refused}"
            );
        };
        check("# cloud-config\nusers: []\n", "begins with \"# cloud-config\"");
        check("# web servers\n#cloud-config\nusers: []\n", "has #cloud-config in line 2");
        check("users: []\n", "begins with \"users: []\"");
        check("Content-Type: multipart/mixed\n\n", "begins with \"Content-Type");
        check("#cloud-config\nusers:\n\t- name: ada\n", "line 3 is indented with a tab");
        check("#cloud-config\nhello\n", "cannot be read as YAML");
        check("## template: jinja\nusers: []\n", "line 2 must be #cloud-config");
        check("I2Nsb3VkLWNvbmZpZwp1c2VyczogW10K\n", "`base64 -d` decodes it");
    }

    /// Files are read in all encodings, also compressed, up to the limit.
    #[test]
    fn files_are_read_as_they_were_saved() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("user-data");
        let saved = |bytes: &[u8], bytes_max: usize| {
            std::fs::write(&file, bytes).unwrap();
            read("--user-data", &file, bytes_max).map_err(|e| e.to_string())
        };
        assert_eq!(saved(b"\xef\xbb\xbf#!/bin/sh\r\necho hi\r\n", 18), Ok("#!/bin/sh\necho hi\n".to_owned()));
        assert!(saved(b"#!/bin/sh\necho hi\n", 17).unwrap_err().ends_with("at most 17 bytes"));
        std::fs::write(&file, "#cloud-config\n").unwrap();
        let packed = std::process::Command::new("gzip").arg("-c").arg(&file).output().unwrap().stdout;
        assert_eq!(saved(&packed, 100), Ok("#cloud-config\n".to_owned()));
        assert!(saved(&packed[..packed.len() - 9], 100).unwrap_err().contains("damaged or truncated"));
    }

    /// A network configuration has one of two formats, with or without a field `network` around it.
    #[test]
    fn network_configurations() {
        for config in [
            "",
            "version: 2\nethernets:\n  eth0: {dhcp4: true}\n",
            "network:\n  version: 2\n  renderer: networkd\n  ethernets: {eth0: {dhcp4: true}}\n",
            "{\"version\": 1, \"config\": [{\"type\": \"physical\", \"name\": \"eth0\"}]}",
            "network: {config: disabled}\n",
            "version: 2\nethernets: {a: {match: {macaddress: 52:54:00:12:34:5e}}} # address: 52:54:00:12:34:56\n",
            "version: 2\nethernets: {a: {match: {macaddress: '52:54:00:12:34:56'}}}\n",
        ] {
            assert!(told("#!/bin/sh\n", config).is_ok(), "{config}");
        }
        let check = |config: &str, says: &str| {
            let refused = told("#!/bin/sh\n", config).unwrap_err();
            assert!(
                refused.starts_with("spec.cloud_init.network_config: ") && refused.contains(says),
                "{refused}"
            );
        };
        check("hello\n", "has no fields");
        check("auto eth0\niface eth0 inet dhcp\n", "has no fields");
        check("version: 2\nethernets:\n\teth0: {dhcp4: true}\n", "line 3 is indented with a tab");
        check("version: 2\nethernets:\neth0: {dhcp4: true}\n", "has nothing below `ethernets:`");
        check("ethernets: {eth0: {dhcp4: true}}\n", "specifies no version");
        let mac = "version: 2\nethernets: {a: {match: {macaddress: 52:54:00:12:34:56}}}\n";
        check(mac, "has 52:54:00:12:34:56 without quotes");
        check(&mac.replace("{macaddress: 52", "{macaddress: 92"), "has 92:54:00:12:34:56 without quotes");
        check("version: 3\n", "has version 3");
        check("version: 1\n", "no `config:` list");
    }

    /// In a document with only some fields, only these are checked.
    #[test]
    fn documents_say_what_they_like() {
        let mut document = serde_json::json!({"spec": {"cloud_init": {"user_data": "\n#!/bin/sh\n"}}});
        settle_document(&mut document).unwrap();
        assert_eq!(document["spec"]["cloud_init"]["user_data"], "#!/bin/sh\n");
        document["spec"]["cloud_init"] = serde_json::json!({"network_config": "hello"});
        assert!(settle_document(&mut document).is_err());
        settle_document(&mut serde_json::json!({"spec": {"mem_mib": 64}})).unwrap();
    }
}
