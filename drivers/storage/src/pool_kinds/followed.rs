//! Notices when the owner of a followed pool adds or removes a backup. The leader then has the pool checked.

use std::io;
use std::time::Duration;

use dunlin_model::desired::PoolOrder;
use tokio::sync::watch;
use uuid::Uuid;

use crate::backups::Store;
use crate::durable;
use crate::limits::under_way::UnderWay;

/// Longest wait for the list: a longer one would make the pool seem to be away. The next probe finds its result.
const LIST_WAIT_MAX: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct BackupWatch {
    /// The digest of the last complete list, and its version.
    listed: watch::Sender<(String, String)>,
    under_way: UnderWay<()>,
}

impl BackupWatch {
    /// A random number that changes with the list, also if that becomes as it was before. Empty: there is no list yet.
    pub(super) async fn version(&self, order: &PoolOrder) -> String {
        if let (Some(turn), Ok(store)) = (self.under_way.begin(()), Store::open(order)) {
            let listed = self.listed.clone();
            let list = move || {
                let _turn = turn;
                let digest = store.digest_of_list().map_err(io::Error::other)?;
                if listed.borrow().0 != digest {
                    listed.send_replace((digest, format!("{:x}", Uuid::new_v4().as_u64_pair().1)));
                }
                Ok(())
            };
            if let Err(error) = durable::within(LIST_WAIT_MAX, list).await {
                tracing::debug!(pool = %order.uid, %error, "the backups in a followed pool are not listed yet");
            }
        }
        self.listed.borrow().1.clone()
    }
}
