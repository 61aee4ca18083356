//! Makes the disk from which cloud-init in a guest reads its configuration: a file system with one folder.
//!
//! It is ISO 9660 with the names of Rock Ridge, labelled `cidata`: what cloud-init's data source NoCloud looks for, and what Linux, the
//! BSDs and Windows read. The same input gives the same bytes on every host.
//!
//! ```text
//!   0..15     16       17    18,19        20      21...
//!   nothing | volume | end | path tables | folder | files, each from a block of its own
//! ```
//! Sources: ECMA-119 (the sections are named below), IEEE P1281 and P1282 (SUSP 1.10, RRIP 1.10).

use dunlin_model::vm::CloudInit;
use dunlin_model::{Name, Secret, VmId};

/// Bytes of a block.
const BLOCK: usize = 2048;
const VOLUME: usize = 16;
const END: usize = 17;
const PATHS_LITTLE: usize = 18;
const PATHS_BIG: usize = 19;
const FOLDER: usize = 20;
const FILES: usize = 21;
/// The root's entry in a path table, bytes: ECMA-119 9.4.
const PATHS_BYTES: usize = 10;
/// 1980-01-01: the same bytes must come out of every host, so no clock is asked. ECMA-119 9.1.5.
const DATE: [u8; 7] = [80, 1, 1, 0, 0, 0, 0];
/// Rock Ridge's modes of a folder and of a file, which only root reads: it may hold passwords.
const FOLDER_MODE: usize = 0o040_755;
const FILE_MODE: usize = 0o100_400;

/// Has systemd-networkd configure NICs that are plugged in later, as NetworkManager does by itself. Any other file for a NIC wins.
const HOTPLUG_SCRIPT: &str = "#!/bin/sh
systemctl --quiet is-active systemd-networkd && ls /run/systemd/network/*netplan* >/dev/null || exit 0
cat >/etc/systemd/network/zz-dunlin.network <<END
[Match]
Name=en* eth*
Path=pci-*
[Link]
RequiredForOnline=no
[Network]
DHCP=ipv4
[DHCPv4]
ClientIdentifier=mac
RouteMetric=2048
UseDomains=yes
UseMTU=yes
END
networkctl reload || true
";

/// The network configuration on the disk.
#[derive(Clone, Debug, Default)]
pub struct SeedNetwork {
    /// Empty: there is none.
    pub config: String,
    /// The guest applies it at every boot, and configures NICs that are added.
    pub follows_nics: bool,
}

/// The content of the disk for a VM.
pub(super) fn image(vm: VmId, name: &Name, cloud_init: &CloudInit, network: &SeedNetwork) -> Vec<u8> {
    let (meta, vendor) = (meta_data(vm, name, cloud_init), vendor_data(cloud_init));
    let vendor = if network.follows_nics { Some(following_nics(vendor)) } else { vendor };
    // Without user data the guest would not take the disk for a seed.
    let user = cloud_init.user_data.as_ref().map_or("#cloud-config\n", Secret::expose);
    let mut files = vec![("META_DATA", "meta-data", meta.as_str())];
    if !network.config.is_empty() {
        files.push(("NETWORK_CONFIG", "network-config", &network.config));
    }
    files.push(("USER_DATA", "user-data", user));
    files.extend(vendor.as_deref().map(|vendor| ("VENDOR_DATA", "vendor-data", vendor)));
    file_system(&files)
}

/// cloud-init adds `public-keys` to the keys in the user data, whatever format those have.
fn meta_data(vm: VmId, name: &Name, cloud_init: &CloudInit) -> String {
    let mut meta = format!("instance-id: {vm}\nlocal-hostname: {}\n", yaml_text(name));
    if !cloud_init.ssh_keys.is_empty() {
        meta.push_str("public-keys:\n");
        meta.extend(cloud_init.ssh_keys.iter().map(|key| format!("  - {}\n", yaml_quoted(key.as_str()))));
    }
    meta
}

/// Vendor data override the image's settings, and user data override them. `user` renames the image's default user, who keeps its groups,
/// shell and sudo rule.
fn vendor_data(cloud_init: &CloudInit) -> Option<String> {
    let root_login = if cloud_init.is_for_root() { "disable_root: false\n" } else { "" };
    let user = Some(&cloud_init.user).filter(|user| !user.is_empty())?;
    Some(format!("#cloud-config\nuser:\n  name: {}\n{root_login}", yaml_quoted(user)))
}

/// The script is a part of its own, because the user's `runcmd` or `write_files` would replace those of a cloud-config.
fn following_nics(vendor: Option<String>) -> String {
    let config = vendor.unwrap_or_else(|| "#cloud-config\n".to_owned())
        + "updates: {network: {when: [boot-new-instance, boot]}}\n";
    let part = |kind, text: &str| {
        format!("- type: text/{kind}\n  content: |\n    {}\n", text.trim_end().replace('\n', "\n    "))
    };
    format!(
        "#cloud-config-archive\n{}{}",
        part("cloud-config", &config),
        part("x-shellscript", HOTPLUG_SCRIPT)
    )
}

/// Any text as a YAML string in ASCII: cloud-init's parser refuses a whole file for some other characters.
fn yaml_quoted(text: &str) -> String {
    let escape = |character: char| match character {
        '"' | '\\' => format!("\\{character}"),
        ' '..='~' => character.to_string(),
        _ => format!("\\U{:08x}", u32::from(character)),
    };
    format!("\"{}\"", text.chars().map(escape).collect::<String>())
}

/// A name as YAML takes it for a string. Without quotes 1234 is a number, 2026-01-02 a date and `on` a boolean, and cloud-init fails if the
/// host name is one of these.
fn yaml_text(name: &Name) -> String {
    let name = name.as_str();
    let words = ["y", "n", "yes", "no", "on", "off", "true", "false", "null"];
    let begins = name.starts_with(|c: char| c.is_ascii_alphabetic());
    let is_plain = begins && !words.iter().any(|word| word.eq_ignore_ascii_case(name));
    if is_plain { name.to_owned() } else { format!("'{name}'") }
}

/// The file system with these files, which have to be sorted by their plain names: ECMA-119 9.3.
fn file_system(files: &[(&str, &str, &str)]) -> Vec<u8> {
    let mut disk = vec![0; FILES * BLOCK];
    let mut folder = Vec::new();
    let own = |id: u8, extra: Vec<u8>| record(&[id], FOLDER, BLOCK, true, &extra);
    let mut first = susp("SP", &[0xbe, 0xef, 0]);
    first.extend(susp("ER", &[&[10, 0, 0, 1][..], b"RRIP_1991A"].concat()));
    first.extend(posix(FOLDER_MODE, 2));
    folder.extend(own(0, first));
    folder.extend(own(1, posix(FOLDER_MODE, 2)));
    for (plain, name, text) in files {
        let at = disk.len() / BLOCK;
        disk.extend_from_slice(text.as_bytes());
        disk.resize(disk.len().next_multiple_of(BLOCK), 0);
        let mut extra = susp("NM", &[&[0][..], name.as_bytes()].concat());
        extra.extend(posix(FILE_MODE, 1));
        folder.extend(record(format!("{plain}.;1").as_bytes(), at, text.len(), false, &extra));
    }
    let blocks = disk.len() / BLOCK;
    put(&mut disk, FOLDER, &folder);
    put(&mut disk, VOLUME, &volume(blocks));
    put(&mut disk, END, &[&[255][..], b"CD001", &[1]].concat());
    let paths = |at: [u8; 4], parent: [u8; 2]| [&[1, 0][..], &at, &parent, &[0, 0]].concat();
    put(&mut disk, PATHS_LITTLE, &paths(word(FOLDER).to_le_bytes(), [1, 0]));
    put(&mut disk, PATHS_BIG, &paths(word(FOLDER).to_be_bytes(), [0, 1]));
    disk
}

fn put(disk: &mut [u8], block: usize, bytes: &[u8]) {
    disk[block * BLOCK..][..bytes.len()].copy_from_slice(bytes);
}

/// The primary volume descriptor: ECMA-119 8.4.
fn volume(blocks: usize) -> Vec<u8> {
    let mut all = [&[1][..], b"CD001", &[1, 0]].concat();
    let text = |all: &mut Vec<u8>, text: &str, bytes: usize| {
        all.extend(text.bytes().chain(std::iter::repeat(b' ')).take(bytes));
    };
    text(&mut all, "", 32);
    text(&mut all, "cidata", 32);
    all.extend([0; 8]);
    all.extend(both(blocks));
    all.extend([0; 32]);
    [1, 1, BLOCK].iter().for_each(|number| all.extend(both_short(*number)));
    all.extend(both(PATHS_BYTES));
    all.extend(word(PATHS_LITTLE).to_le_bytes());
    all.extend([0; 4]);
    all.extend(word(PATHS_BIG).to_be_bytes());
    all.extend([0; 4]);
    all.extend(record(&[0], FOLDER, BLOCK, true, &[]));
    // The names of volume set, publisher, preparer and application, and of three files: all empty.
    text(&mut all, "", 4 * 128 + 3 * 37);
    for _ in 0..4 {
        all.extend([b'0'; 16]);
        all.push(0);
    }
    all.push(1);
    all
}

/// One entry of a folder: ECMA-119 9.1, followed by the fields of Rock Ridge.
fn record(id: &[u8], at: usize, bytes: usize, folder: bool, extra: &[u8]) -> Vec<u8> {
    let mut record = vec![0, 0];
    record.extend(both(at));
    record.extend(both(bytes));
    record.extend(DATE);
    record.extend([if folder { 2 } else { 0 }, 0, 0]);
    record.extend(both_short(1));
    record.push(byte(id.len()));
    record.extend(id);
    record.resize(record.len().next_multiple_of(2), 0);
    record.extend(extra);
    record.resize(record.len().next_multiple_of(2), 0);
    record[0] = byte(record.len());
    record
}

/// One entry of the System Use Sharing Protocol: SUSP 4.1.
fn susp(word: &str, content: &[u8]) -> Vec<u8> {
    [word.as_bytes(), &[byte(content.len() + 4), 1], content].concat()
}

/// A file's mode, its links and its owner, who is root: RRIP 4.1.1.
fn posix(mode: usize, links: usize) -> Vec<u8> {
    susp("PX", &[both(mode), both(links), both(0), both(0)].concat())
}

/// A number as one byte. The longest entry has some hundred bytes.
fn byte(number: usize) -> u8 {
    u8::try_from(number).expect("entries are short")
}

/// A number as 32 bits. The content is bounded by `USER_DATA_MAX`, `NETWORK_CONFIG_MAX` and `SSH_KEYS_BYTES_MAX`.
fn word(number: usize) -> u32 {
    u32::try_from(number).expect("a seed has some hundred KiB at most")
}

/// A number of 32 bits in both byte orders: ECMA-119 7.3.3.
fn both(number: usize) -> [u8; 8] {
    let number = word(number);
    let mut both = [0; 8];
    both[..4].copy_from_slice(&number.to_le_bytes());
    both[4..].copy_from_slice(&number.to_be_bytes());
    both
}

/// The same with 16 bits: ECMA-119 7.2.3.
fn both_short(number: usize) -> [u8; 4] {
    let number = u16::try_from(number).expect("counts and sizes of blocks are small");
    let ([a, b], [c, d]) = (number.to_le_bytes(), number.to_be_bytes());
    [a, b, c, d]
}

#[cfg(test)]
mod tests {
    use super::*;

    const VM: &str = "00000000-0000-4000-8000-000000000001";
    const KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIGEhbrnwhnd37TkeSZ5NoE1P/5QNzaEaMJhb+Rox0vBg";

    /// A guest may migrate between releases while it reads the disk, so a VM without user and keys gets the same files as ever.
    #[test]
    fn user_and_keys_are_only_added_where_they_are_set() {
        let seed = |cloud_init: &CloudInit| {
            image(VM.parse().unwrap(), &"web".parse().unwrap(), cloud_init, &SeedNetwork::default())
        };
        let meta = format!("instance-id: {VM}\nlocal-hostname: web\n");
        let user_data = ("USER_DATA", "user-data", "#cloud-config\n");
        assert!(seed(&CloudInit::default()) == file_system(&[("META_DATA", "meta-data", &meta), user_data]));

        let ssh_keys = vec![format!("{KEY} \"a\": b\\ # \u{e9}").parse().unwrap()];
        let login = CloudInit { user: "no".to_owned(), ssh_keys, ..CloudInit::default() };
        let meta = format!("{meta}public-keys:\n  - \"{KEY} {}\"\n", r#"\"a\": b\\ # \U000000e9"#);
        let vendor = ("VENDOR_DATA", "vendor-data", "#cloud-config\nuser:\n  name: \"no\"\n");
        assert!(seed(&login) == file_system(&[("META_DATA", "meta-data", &meta), user_data, vendor]));

        let root = CloudInit { user: "root".to_owned(), ..login };
        assert!(vendor_data(&root).unwrap().ends_with("\ndisable_root: false\n"));
    }

    /// Other programs can read the disk: util-linux finds the label, and every field is where ECMA-119 has it.
    #[test]
    fn it_is_what_cloud_init_looks_for() {
        let vm: VmId = VM.parse().unwrap();
        let cloud_init =
            CloudInit { user_data: Some(Secret::new("#!/bin/sh\necho hi\n")), ..CloudInit::default() };
        let network = SeedNetwork { config: "version: 2\n".to_owned(), follows_nics: true };
        let disk = image(vm, &"web".parse().unwrap(), &cloud_init, &network);
        assert_eq!(disk, image(vm, &"web".parse().unwrap(), &cloud_init, &network));
        assert_eq!(
            (disk.len() % BLOCK, &disk[16 * BLOCK + 1..][..5], disk[16 * BLOCK + 881]),
            (0, &b"CD001"[..], 1)
        );
        assert_eq!(&disk[16 * BLOCK + 40..][..8], b"cidata  ");
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), &disk).unwrap();
        let blkid =
            std::process::Command::new("blkid").args(["-p", "-o", "export"]).arg(file.path()).output();
        let said = String::from_utf8(blkid.unwrap().stdout).unwrap();
        assert!(said.contains("LABEL=cidata\n") && said.contains("TYPE=iso9660\n"), "{said}");
        let text = String::from_utf8_lossy(&disk);
        for part in ["local-hostname: web\n", "echo hi\n", "version: 2\n", "user-data", "network-config"] {
            assert!(text.contains(part), "{part}");
        }
        for (name, written) in [
            ("1234", "'1234'"),
            ("0123", "'0123'"),
            ("1.5", "'1.5'"),
            ("On", "'On'"),
            ("no", "'no'"),
            ("web-1", "web-1"),
            ("north", "north"),
        ] {
            assert_eq!(yaml_text(&name.parse().unwrap()), written);
        }
    }
}
