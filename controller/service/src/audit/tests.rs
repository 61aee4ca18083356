//! Tests that the audit log shows where it was changed, stays within its size, and misses no write.

use std::path::Path;

use dunlin_model::Timestamp;

use super::files::{Checked, Files, Wanted, list, verify};
use super::unwritten::{KEPT_MAX, MISSING};
use super::{Audit, Entry};
use crate::caller::Caller;
use crate::testing::eventually;

fn entry(number: u64, who: &str) -> Entry {
    let entry = Entry::of(&Caller::nobody("x"), "create").about("Vm", &format!("vm{number}"), None);
    Entry { at: Timestamp(1_000 * number), who: who.to_owned(), ..entry }
}

fn write(dir: &Path, numbers: std::ops::Range<u64>) {
    let mut files = Files::open(dir, 7).unwrap();
    files.append(numbers.map(|number| entry(number, "ada"))).unwrap();
    files.sync().unwrap();
}

/// What a check finds of so many lines when nothing is wrong.
fn whole(lines: u64) -> Checked {
    Checked { lines, ..Checked::default() }
}

/// Something in the place of a file, so that it cannot be written.
struct Obstacle(std::path::PathBuf);

impl Obstacle {
    fn at(dir: &Path, file: &str) -> Self {
        let path = dir.join("audit").join(file);
        std::fs::create_dir(&path).unwrap();
        Self(path)
    }

    fn remove(self) {
        std::fs::remove_dir(self.0).unwrap();
    }
}

/// The file of line 1.
const FIRST_FILE: &str = "00000000000000000001.jsonl";

fn only_file(dir: &Path) -> std::path::PathBuf {
    let entries = std::fs::read_dir(dir.join("audit")).unwrap().flatten();
    entries.map(|entry| entry.path()).find(|path| path.extension().is_some()).unwrap()
}

/// A line that was changed, removed or swapped is found. A log that was opened several times, and whose last line a crash has left
/// incomplete, passes.
#[test]
fn a_cut_or_changed_line_is_found() {
    let dir = tempfile::tempdir().unwrap();
    write(dir.path(), 0..3);
    write(dir.path(), 3..6);
    let file = only_file(dir.path());
    std::fs::OpenOptions::new()
        .append(true)
        .open(&file)
        .and_then(|mut file| {
            use std::io::Write as _;
            file.write_all(b"{\"seq\":7,\"torn")
        })
        .unwrap();
    write(dir.path(), 6..8);
    assert_eq!(verify(dir.path()).unwrap(), whole(8));
    let whole = std::fs::read_to_string(&file).unwrap();
    let lines: Vec<&str> = whole.lines().collect();
    let without = |cut: &dyn Fn(usize) -> bool| {
        let kept = lines.iter().enumerate().filter(|(at, _)| !cut(*at)).map(|(_, line)| format!("{line}\n"));
        kept.collect::<String>()
    };
    let mut swapped = lines.clone();
    swapped.swap(2, 3);
    for (text, says) in [
        (whole.replace("vm4", "vm5"), "it was changed"),
        (without(&|at| at == 4), "lines are missing"),
        (without(&|at| at > 5), "lines are missing at the end"),
        (without(&|_| true), "lines are missing at the end"),
        (swapped.join("\n") + "\n", "lines are missing"),
        (whole.replacen("\"hash\"", "\"hush\"", 1), "it has no hash"),
    ] {
        std::fs::write(&file, text).unwrap();
        let Checked { broken, .. } = verify(dir.path()).unwrap();
        assert!(broken.as_ref().is_some_and(|broken| broken.contains(says)), "{says}: {broken:?}");
    }
}

/// A refusal with a path as long as a request may be gets a short line, and the lines around it can be read.
#[test]
fn a_long_name_hides_nothing() {
    let dir = tempfile::tempdir().unwrap();
    write(dir.path(), 0..1);
    let mut files = Files::open(dir.path(), 7).unwrap();
    let long = entry(1, "").about("", &format!("/{}", "é".repeat(40_000)), None);
    assert!(long.name.len() <= 256 && long.name.starts_with("/é"));
    files.append([long]).unwrap();
    files.sync().unwrap();
    write(dir.path(), 2..3);
    assert_eq!(verify(dir.path()).unwrap(), whole(3));
}

/// New files are begun, the oldest are deleted, and what is left passes the check and can be listed from both ends.
#[test]
fn it_is_bounded_and_can_be_listed() {
    let dir = tempfile::tempdir().unwrap();
    let mut files = Files::open(dir.path(), 1).unwrap();
    let long = "x".repeat(40_000);
    for number in 0..4_000 {
        files
            .append([Entry {
                name: long.clone(),
                ..entry(number, if number % 2 == 0 { "ada" } else { "bob" })
            }])
            .unwrap();
    }
    files.sync().unwrap();
    let sizes = std::fs::read_dir(dir.path().join("audit")).unwrap().flatten();
    let total: u64 = sizes.map(|entry| entry.metadata().unwrap().len()).sum();
    assert!(total < 140 << 20, "{total}");
    let Checked { lines: count, broken, .. } = verify(dir.path()).unwrap();
    assert!(broken.is_none() && count > 2_000 && count < 4_000, "{count}, {broken:?}");
    let newest = Wanted { user: "bob".to_owned(), limit: 2, ..Wanted::default() };
    let at: Vec<u64> = list(dir.path(), &newest).unwrap().into_iter().map(|(at, _)| at).collect();
    assert_eq!(at, [3_997_000, 3_999_000]);
    let next = Wanted { limit: 2, after: Some(3_990), ..Wanted::default() };
    let at: Vec<u64> = list(dir.path(), &next).unwrap().into_iter().map(|(at, _)| at).collect();
    assert_eq!(at, [3_990_000, 3_991_000]);
}

/// A flood of refusals of unknown callers is counted, not written, and pushes no other line out.
#[tokio::test]
async fn a_flood_is_counted() {
    let dir = tempfile::tempdir().unwrap();
    let audit = Audit::start(Files::open(dir.path(), 1).unwrap());
    for _ in 0..1_000 {
        audit.refusal(entry(5, ""));
    }
    audit.note(entry(6, "ada")).await;
    audit.refusal(entry(7, ""));
    audit.written().await;
    let lines = list(dir.path(), &Wanted { limit: 100, ..Wanted::default() }).unwrap();
    assert_eq!(lines.len(), 22);
    assert!(lines[21].1.contains("\"unwritten\":980"), "{}", lines[21].1);
    eventually("all is on disk", || verify(dir.path()).unwrap() == whole(22)).await;
}

/// A caller who leaves before his request is carried out does not keep it out of the log. Its outcome is `deadline`: it is not known.
#[tokio::test]
async fn a_caller_who_leaves_is_written_down() {
    let dir = tempfile::tempdir().unwrap();
    let audit = Audit::start(Files::open(dir.path(), 1).unwrap());
    audit.begin(entry(1, "ada")).end("ok").await;
    drop(audit.begin(entry(2, "ada")));
    audit.written().await;
    let lines = list(dir.path(), &Wanted { limit: 10, ..Wanted::default() }).unwrap();
    let check = |at: usize, name: &str, outcome: &str| {
        let line = &lines[at].1;
        assert!(line.contains(&format!("\"{name}\"")) && line.contains(&format!("\"{outcome}\"")), "{line}");
    };
    check(0, "vm1", "ok");
    check(1, "vm2", "deadline");
    assert_eq!(lines.len(), 2);
}

/// What cannot be written waits, and is written in its order; a sync that failed is made again without another line.
#[test]
fn what_cannot_be_written_waits() {
    let dir = tempfile::tempdir().unwrap();
    let mut files = Files::open(dir.path(), 7).unwrap();
    let obstacle = Obstacle::at(dir.path(), FIRST_FILE);
    files.append([entry(0, "ada"), entry(1, "ada")]).unwrap_err();
    files.append([entry(2, "ada")]).unwrap_err();
    assert_eq!(files.waiting(), 3);
    obstacle.remove();
    files.append([entry(3, "ada")]).unwrap();
    assert_eq!(files.waiting(), 0);

    let obstacle = Obstacle::at(dir.path(), "head.new");
    files.sync().unwrap_err();
    assert!(!dir.path().join("audit/unwritten").exists(), "all lines are on disk");
    files.sync().unwrap_err();
    obstacle.remove();
    files.sync().unwrap();
    let head = std::fs::read_to_string(dir.path().join("audit/head")).unwrap();
    assert!(head.contains("\"seq\":4"), "{head}");
    drop(files);
    write(dir.path(), 4..6);
    assert_eq!(verify(dir.path()).unwrap(), whole(6));
    let lines = list(dir.path(), &Wanted { limit: 10, ..Wanted::default() }).unwrap();
    assert_eq!(
        lines.into_iter().map(|(at, _)| at).collect::<Vec<_>>(),
        [0, 1_000, 2_000, 3_000, 4_000, 5_000]
    );
}

/// When more wait than are kept, one line says how many are missing and since when, and a check finds it.
#[test]
fn what_is_lost_is_counted() {
    let dir = tempfile::tempdir().unwrap();
    let mut files = Files::open(dir.path(), 7).unwrap();
    let obstacle = Obstacle::at(dir.path(), FIRST_FILE);
    let kept = KEPT_MAX as u64;
    files.append((0..kept + 5).map(|number| entry(number, "ada"))).unwrap_err();
    files.append([Entry { unwritten: 9, ..entry(kept + 5, "") }]).unwrap_err();
    obstacle.remove();
    files.append([entry(kept + 6, "bob")]).unwrap();
    files.sync().unwrap();
    let since = Timestamp(1_000 * kept);
    let found = Checked { missing: 15, missing_since: since, ..whole(kept + 2) };
    assert_eq!(verify(dir.path()).unwrap(), found);
    let newest = list(dir.path(), &Wanted { limit: 2, ..Wanted::default() }).unwrap();
    assert!(newest[0].0 == since.0 && newest[0].1.contains("\"entries: 15\""), "{newest:?}");
    assert!(newest[1].1.contains("\"bob\""), "{newest:?}");
}

/// Entries that a controller took with it when it ended are missing too, which the log says once.
#[test]
fn what_ends_with_its_process_is_missing() {
    let dir = tempfile::tempdir().unwrap();
    let obstacle = {
        let mut files = Files::open(dir.path(), 7).unwrap();
        let obstacle = Obstacle::at(dir.path(), FIRST_FILE);
        files.append([entry(0, "ada"), entry(1, "ada")]).unwrap_err();
        obstacle
    };
    obstacle.remove();
    for _ in 0..2 {
        write(dir.path(), 2..3);
    }
    let found = verify(dir.path()).unwrap();
    assert_eq!((found.lines, found.missing, &found.broken), (3, 1, &None));
    assert!(found.missing_since > Timestamp(2_000), "{found:?}");
    let missing = Wanted { outcome: MISSING.to_owned(), limit: 10, ..Wanted::default() };
    assert_eq!(list(dir.path(), &missing).unwrap().len(), 1);
}

/// Whoever looks after the log is told why it cannot be written and how many wait, until it can.
#[tokio::test]
async fn it_tells_its_trouble() {
    let dir = tempfile::tempdir().unwrap();
    let audit = Audit::start(Files::open(dir.path(), 7).unwrap());
    let obstacle = Obstacle::at(dir.path(), FIRST_FILE);
    audit.note(entry(0, "ada")).await;
    audit.written().await;
    assert!(audit.trouble().contains(FIRST_FILE), "{}", audit.trouble());
    assert_eq!(audit.waiting(), 1);
    obstacle.remove();
    audit.written().await;
    assert_eq!((audit.trouble().as_str(), audit.waiting()), ("", 0));
    assert_eq!(verify(dir.path()).unwrap(), whole(1));
}

/// A line as release 0.3 wrote it is continued by one with an act. Both pass the check, and are found by user, verb and act.
#[test]
fn lines_without_an_act_are_continued() {
    let dir = tempfile::tempdir().unwrap();
    let old = format!(
        r#"{{"seq":1,"controller":7,"at":"2026-01-02T03:04:05.000Z","who":"admin/ada","via":"certificate","from":"x","verb":"operate","kind":"Vm","name":"web","outcome":"ok","correlation":"c","prev":"{}""#,
        super::chain::BEGINNING
    );
    let hash = crate::mint::sha256_hex(&old);
    std::fs::create_dir(dir.path().join("audit")).unwrap();
    std::fs::write(dir.path().join("audit").join(FIRST_FILE), format!("{old},\"hash\":\"{hash}\"}}\n"))
        .unwrap();
    let mut files = Files::open(dir.path(), 7).unwrap();
    files.append([Entry { verb: "operate".into(), act: "pause".into(), ..entry(2, "ada") }]).unwrap();
    files.sync().unwrap();
    assert_eq!(verify(dir.path()).unwrap(), whole(2));
    let count = |user: &str, verb: &str| {
        let wanted = Wanted { user: user.into(), verb: verb.into(), limit: 9, ..Wanted::default() };
        list(dir.path(), &wanted).unwrap().len()
    };
    assert_eq!([count("ada", ""), count("admin/ada", ""), count("admin", "")], [2, 1, 0]);
    assert_eq!([count("", "operate"), count("", "pause"), count("", "reboot")], [2, 1, 0]);
}
