//! Parses the flags for network cards and CD-ROM drives, `--nic` and `--cd`, and their common form. Disks are in `disks`.

use dunlin_model::Invalid;
use dunlin_model::vm::{Cdrom, Nic, NicLimits, NicModel, NicNetwork};

use super::{file_ref, port};
use crate::verbs::shared::flags::{named, set, word};

/// Parses `KEY=VALUE,KEY,...`, in which each key may occur once. Keys in `marks` have no value, all others need one.
pub(super) fn parts<'a>(
    flag: &str,
    text: &'a str,
    marks: &[&str],
) -> Result<Vec<(&'a str, &'a str)>, Invalid> {
    let refuse =
        |problem: String| Invalid::new(flag, problem, "KEY=VALUE, each key once, separated by commas");
    let mut found: Vec<(&str, &str)> = Vec::new();
    for part in text.split(',') {
        let (key, value) = part.split_once('=').unwrap_or((part, ""));
        if found.iter().any(|(before, _)| *before == key) {
            return Err(refuse(format!("{key:?} is given twice in {text:?}")));
        }
        match marks.contains(&key) {
            true if part.contains('=') => return Err(refuse(format!("{key:?} takes no value in {text:?}"))),
            false if part.contains('=') && value.is_empty() => {
                return Err(refuse(format!("{key:?} has no value in {text:?}")));
            }
            _ => found.push((key, value)),
        }
    }
    Ok(found)
}

pub(crate) fn nic_limit<'a>(limits: &'a mut NicLimits, name: &str) -> Option<&'a mut u64> {
    Some(match name {
        "in-mib-s" => &mut limits.in_mib_s,
        "out-mib-s" => &mut limits.out_mib_s,
        _ => return None,
    })
}

pub(super) fn set_limit(limit: Option<&mut u64>, rate: u64) {
    limit.into_iter().for_each(|limit| *limit = rate);
}

/// Parses `NAME=MEDIUM`, or only a medium for the drive `cd0`, `cd1` and so on.
pub(crate) fn cdrom(text: &str, index: usize) -> Result<Cdrom, Invalid> {
    let (name, medium) = match text.split_once('=') {
        Some((name, medium)) => (named("--cd", name)?, medium),
        None => (named("--cd", &format!("cd{index}"))?, text),
    };
    let medium = match medium {
        "empty" => None,
        medium => Some(file_ref("--cd", medium.strip_prefix("image:").unwrap_or(medium))?),
    };
    Ok(Cdrom { name, medium, boot_order: None })
}

pub(super) fn set_model(nic: &mut Nic, flag: &str, text: &str) -> Result<(), Invalid> {
    let models = "virtio, e1000, e1000e, rtl8139 or vmxnet3";
    set(&mut nic.model, word(&format!("{flag} model"), Some(text), models)?);
    Ok(())
}

pub(crate) fn nic(text: &str) -> Result<Nic, Invalid> {
    nic_of(NicModel::default(), text)
}

/// The same, with `model` for a card that names none.
pub(super) fn nic_of(model: NicModel, text: &str) -> Result<Nic, Invalid> {
    let mut nic = Nic { model, ..Nic::default() };
    let parts = parts("--nic", text, &["user"])?;
    if parts.iter().filter(|(key, _)| ["user", "network", "tap"].contains(key)).count() > 1 {
        let problem = format!("{text:?} has more than one network");
        return Err(Invalid::new("--nic", problem, "one of user, network=NAME and tap=INTERFACE"));
    }
    for (key, value) in parts {
        match key {
            "user" => nic.network = NicNetwork::User,
            "network" => nic.network = NicNetwork::Network(named("--nic network", value)?),
            "tap" => nic.network = NicNetwork::Tap(value.to_owned()),
            "model" => set_model(&mut nic, "--nic", value)?,
            "mac" => {
                nic.mac =
                    Some(value.parse().map_err(|e: Invalid| Invalid { field: "--nic mac".into(), ..e })?);
            }
            key if port::KEYS.contains(&key) => port::set(&mut nic, "--nic", key, value)?,
            limit if nic_limit(&mut nic.limits, limit).is_some() => {
                let wrong = |_| Invalid::new("--nic", format!("{value:?} is not a rate"), "MiB/s");
                set_limit(nic_limit(&mut nic.limits, limit), value.parse().map_err(wrong)?);
            }
            other => {
                let allowed = "user, network=NAME or tap=INTERFACE; then model=, mac=, ip=, groups=A+B, publish=, vlan=, trunk=10+20";
                return Err(Invalid::new("--nic", format!("unknown key {other:?} in {text:?}"), allowed));
            }
        }
    }
    Ok(nic)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A network card gets what its flag says, and an error names the wrong part.
    #[test]
    fn flags_become_network_cards() {
        assert_eq!(nic("network=default,model=e1000").unwrap().model, NicModel::E1000);
        for (text, part) in [
            ("wifi", "wifi"),
            ("user,tap=t0", "more than one network"),
            ("user,mac=1", "--nic mac"),
            ("user=a", "no value"),
        ] {
            let error = nic(text).unwrap_err().to_string();
            assert!(error.contains(part), "{text}: {error}");
        }
    }
}
