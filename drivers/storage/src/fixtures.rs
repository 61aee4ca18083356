//! What the tests of this crate share with those of the agent.

use std::io::Read as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use dunlin_model::desired::{PoolOrder, VolumeOrder};
use dunlin_model::{ClusterId, ErrorCode, Fault, PoolId, VolumeId};
use uuid::Uuid;

use crate::images::{Download, ImageServers};

/// The order of a pool that nobody has prepared yet.
pub fn pool_order(uid: u128, path: &Path) -> PoolOrder {
    PoolOrder {
        uid: PoolId(Uuid::from_u128(uid)),
        cluster: ClusterId(Uuid::nil()),
        path: path.display().to_string(),
        prepared_by: None,
        prepare: false,
        adopt: false,
        readopt: false,
        follow: false,
        watch_backups: false,
        discard: Default::default(),
        nfs: None,
        iscsi: None,
        ceph: None,
        san: None,
        s3: None,
        backup_key: None,
        restored_at: None,
        maintenance: false,
        may_reclaim: false,
        site: None,
        lock_grant: None,
        remove: false,
        create: false,
    }
}

/// The order of a volume.
pub fn volume_order(lun: Option<u16>) -> VolumeOrder {
    let (uid, labels) = (VolumeId(Uuid::from_u128(7)), Default::default());
    VolumeOrder { uid, size_mib: 1, image: None, lun, name: None, labels, spec: None, made: false }
}

/// For a host that has all its images already.
#[derive(Debug)]
pub struct NoServers;

#[async_trait::async_trait]
impl ImageServers for NoServers {
    fn endpoints(&self) -> Vec<String> {
        Vec::new()
    }

    async fn download(&self, endpoint: &str, _: &str, _: u64) -> Result<Download, Fault> {
        Err(Fault::new(ErrorCode::Unavailable, format!("there is no server {endpoint}")))
    }
}

/// A program of QEMU that has a disk open, as a guest would.
#[derive(Debug)]
pub struct Opened(Child);

impl Opened {
    pub fn new(disk: &Path, options: &[&str]) -> Self {
        let mut program = Command::new("qemu-io");
        program.args(["-f", "raw"]).args(options).arg(disk);
        let mut child =
            program.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("qemu-io is installed");
        // It asks for a command once it has the disk.
        let mut prompt = [0; 7];
        child.stdout.as_mut().expect("it is piped").read_exact(&mut prompt).expect("the disk opens");
        assert_eq!(&prompt, b"qemu-io");
        Self(child)
    }
}

impl Drop for Opened {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
