//! Builds `web` with npm, and embeds the result.
//!
//! | build | the portal |
//! | --- | --- |
//! | debug | is read from `web/dist` at run time, so that changing it compiles nothing |
//! | release | is embedded, or left out with a warning if npm cannot build it |
//! | any, with `DUNLIN_PORTAL=embed` | is embedded, or the build fails |

use std::fmt::Write as _;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, io};

use flate2::Compression;
use flate2::write::GzEncoder;

/// What the portal and the manual are built from, relative to the root of the repository.
const SOURCES: [&str; 10] = [
    "README.md",
    "SECURITY.md",
    "docs",
    "web/README.md",
    "web/build.ts",
    "web/manual",
    "web/package-lock.json",
    "web/package.json",
    "web/src",
    "web/tsconfig.json",
];

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-env-changed=DUNLIN_PORTAL");
    let variable = |name: &str| env::var(name).unwrap_or_default();
    let root = Path::new(&variable("CARGO_MANIFEST_DIR")).join("../../..").canonicalize()?;
    let out = PathBuf::from(variable("OUT_DIR"));
    let is_required = variable("DUNLIN_PORTAL") == "embed";
    let source = if variable("PROFILE") == "debug" && !is_required {
        format!("Source::Folder(r#\"{}\"#)", root.join("web/dist").display())
    } else {
        let files = match build(&root, &out).and_then(|dist| compress(&dist, "", &out)) {
            Err(error) if !is_required => {
                println!(
                    "cargo::warning=built without the portal, which needs Node.js 26 or later and npm: {error}"
                );
                String::new()
            }
            files => files?,
        };
        format!("Source::Embedded(&[{files}])")
    };
    fs::write(out.join("source.rs"), source)
}

/// Builds in a copy, because Cargo's own checkouts must stay as they are. Returns the folder with the result.
fn build(root: &Path, out: &Path) -> io::Result<PathBuf> {
    let work = out.join("work");
    if work.exists() {
        fs::remove_dir_all(&work)?;
    }
    for source in SOURCES {
        println!("cargo::rerun-if-changed={}", root.join(source).display());
    }
    for source in SOURCES {
        copy(&root.join(source), &work.join(source))?;
    }
    let web = work.join("web");
    for arguments in
        [&["ci", "--omit=dev", "--ignore-scripts", "--no-audit", "--no-fund"][..], &["run", "build"]]
    {
        let output = Command::new("npm").args(arguments).current_dir(&web).output()?;
        if !output.status.success() {
            let stderr = String::from_utf8_lossy(&output.stderr).replace('\n', " ");
            return Err(io::Error::other(format!("npm {}: {stderr}", arguments.join(" "))));
        }
    }
    fs::remove_dir_all(web.join("node_modules"))?;
    Ok(web.join("dist"))
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    if from.is_file() {
        fs::create_dir_all(to.parent().unwrap_or(to))?;
        return fs::copy(from, to).map(drop);
    }
    fs::read_dir(from)?.try_for_each(|entry| {
        let name = entry?.file_name();
        copy(&from.join(&name), &to.join(&name))
    })
}

/// Compresses the files in a folder, whose path in URLs is `prefix`. Returns the source code of their table.
fn compress(folder: &Path, prefix: &str, out: &Path) -> io::Result<String> {
    let mut files = fs::read_dir(folder)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    files.sort();
    let mut table = String::new();
    for file in files {
        let path = format!("{prefix}/{}", file.file_name().unwrap_or_default().display());
        if file.is_dir() {
            table += &compress(&file, &path, out)?;
            continue;
        }
        let compressed = out.join(format!("{}.gz", path.replace('/', "_")));
        let mut encoder = GzEncoder::new(fs::File::create(&compressed)?, Compression::best());
        encoder.write_all(&fs::read(&file)?)?;
        encoder.finish()?;
        write!(table, "({path:?}, include_bytes!(r#\"{}\"#)),", compressed.display())
            .map_err(io::Error::other)?;
    }
    Ok(table)
}
