use std::fs;

use dunlin_model::Name;
use tempfile::TempDir;
use uuid::Uuid;

use super::*;

const VM: VmId = VmId(Uuid::from_u128(1));

struct Site {
    dir: TempDir,
    target: Target,
}

impl Site {
    fn new() -> Self {
        let dir = TempDir::new().unwrap();
        let target = Target { path: dir.path().join("web.raw"), incarnation: Incarnation(2), mark: None };
        Self { dir, target }
    }

    fn beside(&self) -> PathBuf {
        beside(&self.target.path, VM, self.target.incarnation)
    }

    fn names(&self) -> Vec<String> {
        let entries = fs::read_dir(self.dir.path()).unwrap();
        let mut names: Vec<_> = entries.map(|one| one.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }
}

/// Whichever step the making of a target has reached, all of it is removed, but never a file that somebody else put at its path.
#[test]
fn what_is_ours_goes_and_nothing_else() {
    for steps in 0..=4 {
        for intruder in [false, true] {
            let mut site = Site::new();
            let target = &mut site.target;
            let beside = beside(&target.path, VM, target.incarnation);
            if steps >= 1 {
                begin(&beside).unwrap();
                fs::write(&beside, b"half a disk").unwrap();
            }
            let mark = (steps >= 2).then(|| finish(&beside).unwrap());
            if steps >= 3 {
                target.mark = mark;
            }
            if steps >= 4 {
                claim(&beside, &target.path).unwrap();
            }
            if intruder {
                // An admin copies a file to this path, and so replaces ours if it is there.
                let other = site.dir.path().join("other");
                fs::write(&other, b"somebody's disk").unwrap();
                fs::rename(&other, &site.target.path).unwrap();
            }
            unmake(&site.target, VM).unwrap();
            unmake(&site.target, VM).unwrap();
            let left: &[&str] = if intruder { &["web.raw"] } else { &[] };
            assert_eq!(site.names(), left, "after {steps} steps, intruder: {intruder}");
        }
    }
}

/// A path is refused if it is taken, if its folder does not exist, or if it is among the agent's own files. A file that appears there at
/// the last moment is not overwritten.
#[test]
fn no_file_is_overwritten() {
    let site = Site::new();
    let (path, own) = (&site.target.path, site.dir.path().join("own"));
    fs::create_dir(&own).unwrap();
    assert_eq!(refusal(path, &own), None);
    let says = |path: &Path, words: &str| {
        let refusal = refusal(path, &own).unwrap();
        assert!(refusal.contains(words), "{refusal}");
    };
    says(&site.dir.path().join("nowhere/web.raw"), "nowhere is not on this host");
    says(&own.join("web.raw"), "own data folder");

    begin(&site.beside()).unwrap();
    finish(&site.beside()).unwrap();
    fs::write(path, b"somebody's disk").unwrap();
    says(path, "a file already");
    let late = claim(&site.beside(), path).unwrap_err();
    assert_eq!(late.kind(), io::ErrorKind::AlreadyExists);
    assert_eq!(fs::read(path).unwrap(), b"somebody's disk");
    fs::remove_file(path).unwrap();
    std::os::unix::fs::symlink("/no/such/file", path).unwrap();
    says(path, "a file already");
}

/// If two hosts make the same file, the first one stays, and nothing is left of the second.
#[test]
fn the_first_file_stays() {
    let site = Site::new();
    for content in ["first", "second"] {
        fs::write(site.beside(), content).unwrap();
        publish(&site.beside(), &site.target.path).unwrap();
    }
    assert_eq!(site.names(), ["web.raw"]);
    assert_eq!(fs::read(&site.target.path).unwrap(), b"first");
}

/// The disk of a guest that has left is renamed once, to a name that says so and that no other file has.
#[test]
fn an_old_disk_is_set_aside() {
    let site = Site::new();
    let (path, vm): (_, Name) = (&site.target.path, "web".parse().unwrap());
    let aside = dunlin_model::vm::Disk::left_behind(&path.display().to_string(), &vm, Incarnation(7));
    fs::write(path, b"an old disk").unwrap();
    assert_eq!(set_aside(path, Path::new(&aside)).unwrap(), Some(PathBuf::from(&aside)));
    assert_eq!(set_aside(path, Path::new(&aside)).unwrap(), None);
    assert_eq!(site.names(), ["web.raw.stale-web-7"]);
    assert_eq!(fs::read(&aside).unwrap(), b"an old disk");
    // Another VM of that name leaves a disk at the same path.
    for number in 2..=3 {
        fs::write(path, number.to_string()).unwrap();
        let next = set_aside(path, Path::new(&aside)).unwrap().unwrap();
        assert_eq!(next, site.dir.path().join(format!("web.raw.stale-web-7.{number}")));
        assert_eq!(fs::read(&next).unwrap(), number.to_string().as_bytes());
    }
    assert_eq!(fs::read(&aside).unwrap(), b"an old disk");
}
