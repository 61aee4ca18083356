//! A real S3 server, SeaweedFS, with one bucket. Tests inspect it with curl.

mod proxy;

use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::json;
use tempfile::{TempDir, TempPath};

use crate::{Background, eventually};
pub use proxy::{Fault, Proxy};

/// Name of the bucket.
pub const BUCKET: &str = "vms";
/// An access key that can only read and list.
pub const READER_KEY: &str = "test-reader-key";
/// The access key that can do everything.
pub const ACCESS_KEY: &str = "test-access-key";
/// The secret of both.
pub const SECRET_KEY: &str = "test/secret+key";
/// Limit for the start, which takes 10 s.
const START_LIMIT: Duration = Duration::from_secs(120);

/// The server, on loopback. It is killed when this is dropped.
#[derive(Debug)]
pub struct Server {
    _daemon: Background,
    /// It has no option to put these elsewhere.
    _sockets: Vec<TempPath>,
    folder: TempDir,
    /// Where it speaks HTTP.
    pub address: SocketAddr,
    /// Where it speaks HTTPS, with a self-signed [`certificate`](Self::certificate).
    pub tls_address: SocketAddr,
}

impl Server {
    /// Starts it, and waits until the bucket takes objects.
    pub fn start() -> anyhow::Result<Self> {
        Self::start_on("127.0.0.1")
    }

    /// The same with object lock.
    pub fn start_locking() -> anyhow::Result<Self> {
        let server = Self::start()?;
        server.curl("", &["-X", "DELETE"])?;
        server.curl("", &["-X", "PUT", "-H", "x-amz-bucket-object-lock-enabled: true"])?;
        Ok(server)
    }

    /// The key and ID of the first 1000 versions and delete markers.
    pub fn versions(&self) -> anyhow::Result<Vec<(String, String)>> {
        let xml = String::from_utf8(self.curl("?versions=", &[])?)?;
        let values = |tag: &str| -> Vec<String> {
            xml.split(tag).skip(1).filter_map(|rest| Some(rest.split('<').next()?.to_owned())).collect()
        };
        Ok(values("<Key>").into_iter().zip(values("<VersionId>")).collect())
    }

    /// Deletes a version for good, if its lock allows that.
    pub fn delete_version(&self, key: &str, id: &str) -> anyhow::Result<()> {
        let options = ["-X", "DELETE", "-H", "x-amz-bypass-governance-retention: true"];
        self.curl(&format!("{key}?versionId={id}"), &options).map(drop)
    }

    /// The same with S3 on another address of this machine, which hosts reach without a proxy.
    pub fn start_on(ip: &str) -> anyhow::Result<Self> {
        let program = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/tools/weed");
        ensure!(program.is_file(), "weed is not there: tests/install s3");
        let folder = tempfile::tempdir()?;
        write_credentials(folder.path())?;
        let mut weed = Command::new(program);
        let options = "server -dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false -master.peers=none \
            -master.volumeSizeLimitMB=1024 -volume.max=100 -filer.localSocket=filer.sock -s3 -s3.localSocket=s3.sock \
            -s3.config=identities.json -s3.port.iceberg=0 -s3.cert.file=cert.pem -s3.key.file=key.pem";
        weed.current_dir(&folder).arg("-logdir=.").args(options.split(' ')).arg(format!("-s3.ip.bind={ip}"));
        let ports = "s3.port s3.port.https s3.port.grpc master.port master.port.grpc volume.port volume.port.grpc filer.port filer.port.grpc";
        let (mut reserved, mut sockets) = (Vec::new(), Vec::new());
        for option in ports.split(' ') {
            let listener = TcpListener::bind((ip, 0))?;
            let port = listener.local_addr()?.port();
            weed.arg(format!("-{option}={port}"));
            if let Some(service) = option.strip_suffix(".port.grpc") {
                sockets.push(TempPath::try_from_path(format!("/tmp/seaweedfs-{service}-grpc-{port}.sock"))?);
            }
            reserved.push(listener);
        }
        let (address, tls_address) = (reserved[0].local_addr()?, reserved[1].local_addr()?);
        drop(reserved);
        let server =
            Self { _daemon: Background::start(&mut weed)?, _sockets: sockets, folder, address, tls_address };
        eventually("the bucket is created", START_LIMIT, || {
            server.curl("", &["-X", "PUT"]).map_err(|e| e.to_string())
        })?;
        eventually("it takes objects", START_LIMIT, || {
            server.put("probe", &[1; 4096]).map_err(|e| e.to_string())
        })?;
        server.delete("probe")?;
        Ok(server)
    }

    /// Its certificate, as PEM.
    pub fn certificate(&self) -> anyhow::Result<String> {
        Ok(std::fs::read_to_string(self.folder.path().join("cert.pem"))?)
    }

    /// The options with which `pool create` logs in.
    #[must_use]
    pub fn login(&self) -> String {
        format!("--access-key {ACCESS_KEY} --secret-key-file {}", self.folder.path().join("secret").display())
    }

    /// The first 1000 keys that contain this text.
    pub fn keys(&self, part: &str) -> anyhow::Result<Vec<String>> {
        let xml = String::from_utf8(self.curl("", &[])?)?;
        let keys = xml.split("<Key>").skip(1).filter_map(|rest| rest.split('<').next());
        Ok(keys.filter(|key| key.contains(part)).map(str::to_owned).collect())
    }

    /// Reads an object.
    pub fn get(&self, key: &str) -> anyhow::Result<Vec<u8>> {
        self.curl(key, &[])
    }

    /// Writes an object.
    pub fn put(&self, key: &str, content: &[u8]) -> anyhow::Result<()> {
        let file = self.folder.path().join("upload");
        std::fs::write(&file, content)?;
        self.curl(key, &["-T", &file.display().to_string()]).map(drop)
    }

    /// Deletes an object.
    pub fn delete(&self, key: &str) -> anyhow::Result<()> {
        self.curl(key, &["-X", "DELETE"]).map(drop)
    }

    fn curl(&self, key: &str, options: &[&str]) -> anyhow::Result<Vec<u8>> {
        let mut curl = Command::new("curl");
        curl.args([
            "-sSf",
            "--noproxy",
            "*",
            "--aws-sigv4",
            "aws:amz:us-east-1:s3",
            "-u",
            &format!("{ACCESS_KEY}:{SECRET_KEY}"),
        ]);
        curl.args(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]).args(options);
        let output = curl.arg(format!("http://{}/{BUCKET}/{key}", self.address)).output()?;
        ensure!(output.status.success(), "{key}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(output.stdout)
    }
}

fn write_credentials(folder: &Path) -> anyhow::Result<()> {
    let credentials = json!([{"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}]);
    let reader = json!([{"accessKey": READER_KEY, "secretKey": SECRET_KEY}]);
    let identities = json!({"identities": [
        {"name": "test", "credentials": credentials, "actions": ["Admin"]},
        {"name": "reader", "credentials": reader, "actions": ["Read", "List"]},
    ]});
    std::fs::write(folder.join("identities.json"), identities.to_string())?;
    std::fs::write(folder.join("secret"), format!("{SECRET_KEY}\n"))?;
    let request = "req -x509 -newkey ed25519 -nodes -subj /CN=s3 -keyout key.pem -out cert.pem";
    let made =
        Command::new("openssl").current_dir(folder).args(request.split(' ')).output().context("openssl")?;
    ensure!(made.status.success(), "openssl: {}", String::from_utf8_lossy(&made.stderr));
    Ok(())
}
